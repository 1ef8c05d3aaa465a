"""Open pages follow the cluster, also while its nodes die."""

import pytest
from selenium.webdriver import ActionChains, Keys

from grove import wait_until


def test_a_killed_child_appears_within_two_seconds(grove, app, page):
    page.shows("Everything is fine")
    grove.run("kill", "/app/web")
    page.shows("SIGKILL", "#problems", seconds=2)
    assert "/app/web" in page.text("#problems h2")


@pytest.mark.slow
def test_updates_keep_focus_and_typed_text_and_can_be_paused(grove, app, page):
    first = grove.member("/app/web")["incarnation"]
    page.open("tree?path=/app/web")
    page.fill("text", "half a wo")
    grove.run("kill", "/app/web")
    page.shows("SIGKILL", "#history")
    page.shows(f"run {grove.member('/app/web')['incarnation']}", "#lines")
    assert page.script("return document.activeElement.value") == "half a wo"

    page.click("Pause")
    grove.run("stop", "/app/web")
    wait_until("an old page", lambda: int(page.text("#age").split()[0]) >= 2)
    assert "stopped" not in page.text(".figures")
    page.click("Resume")
    page.shows("stopped", ".figures")

    ActionChains(page.driver).send_keys("/", str(first), Keys.ENTER).perform()
    page.shows("Search for", "h1")
    page.shows("/app/web", "table")


def test_seven_tabs_stay_live(grove, app, page):
    # Each tab gets a window, because hidden tabs do not poll.
    address = page.driver.current_url + "tree?path=/app/web"
    page.open(address)
    for _ in range(6):
        page.driver.switch_to.new_window("window")
        page.open(address)
    grove.run("kill", "/app/web")
    for tab in page.driver.window_handles:
        page.driver.switch_to.window(tab)
        page.shows("SIGKILL", "#history")


def test_the_dashboard_survives_the_loss_of_the_leader_that_serves_it(grove, page):
    leader = grove.json("cluster", "status")["leader"]
    with grove.serving("dashboard", "--no-open", "--endpoints", f"127.0.0.1:{grove.node(leader)['port']}") as link:
        page.open(link)
        page.shows(f"Served by {leader}")
        with grove.without(leader):
            page.shows(f"Node {leader} is down")
            page.shows("Live", "#age")
        page.shows("Everything is fine", seconds=90)
        page.open("about:blank")


@pytest.mark.slow
def test_a_page_says_that_it_is_old_and_names_the_other_nodes(grove, page):
    page.log_in(grove.page_of("n1"), grove.run("token", "create", "screen", "--role", "viewer"))
    with grove.without("n2", "n3"):
        page.shows("n1 has no leader")
        page.shows("s old", "#age")
        page.shows("? of 4", ".figures")
        assert page.count("#trees .badge.good") == 0
        assert "Everything is fine" not in page.text()
        grove.run("dev", "kill", "n1")
        try:
            page.shows("n2 on 127.0.0.1, n3 on 127.0.0.1")
            assert page.violations() == []
        finally:
            grove.run("dev", "start", "n1")
    page.shows("Everything is fine", seconds=90)
    assert "gets no answer" not in page.text()
    # The browser itself reports each request that the dead node did not answer.
    assert all("Failed to load resource" in message for message in page.console())
