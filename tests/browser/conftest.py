"""All tests share one cluster and one browser. Each test starts without trees, and must leave the console empty."""

import tempfile
from pathlib import Path

import pytest

from browser import Browser
from grove import Grove, wait_until


def pytest_addoption(parser):
    parser.addoption("--screenshots", type=Path, help="save the pictures of the manual in this folder")
    parser.addoption("--all-screenshots", type=Path, help="save a picture of every checked page in this folder")


def pytest_configure(config):
    config.addinivalue_line("markers", "slow: runs in the long checks, and not in the gate")


@pytest.fixture(scope="session")
def cluster():
    with tempfile.TemporaryDirectory(prefix="pando-") as folder:
        grove = Grove(Path(folder))
        with grove.serving("dev", "--nodes", "4", "--data", "data") as grove.link:
            grove.wait_for_nodes()
            wait_until("tokens", lambda: grove.attempt("token", "create", "first", "--role", "viewer").returncode == 0)
            yield grove


@pytest.fixture
def grove(cluster):
    yield cluster
    for tree in {row["path"].split("/")[1] for row in cluster.json("tree")}:
        cluster.run("delete", tree, "--purge", "--wait")


@pytest.fixture(scope="session")
def chromium():
    browser = Browser()
    yield browser
    browser.driver.quit()


@pytest.fixture
def page(chromium, grove):
    chromium.devtools("Network.clearBrowserCookies", {})
    chromium.screen(1280, "light")
    chromium.open(grove.link)
    yield chromium
    chromium.close_pages()
    assert chromium.console() == []


@pytest.fixture
def app(grove):
    grove.apply("""
        name = "app"
        children = [
          { id = "web", command = ["sh", "-c", "echo run $PANDO_INCARNATION; exec sleep 1000"] },
          { id = "jobs", command = ["python3", "WORKER"], count = 1, mailbox = { prefetch = 500, max_messages = 200000, max_bytes = "256MiB" } },
        ]
    """)
