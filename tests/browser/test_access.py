"""Who gets in, and what they may do."""

from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread
from urllib.parse import urlsplit

from grove import wait_until

STOP = "do=stop&path=/app/web&affected=1&until=0"
OWN_FORM = {"Sec-Fetch-Site": "same-origin"}


def fetch(address, form=None, headers=None):
    parts = urlsplit(address)
    connection = HTTPConnection(parts.netloc, timeout=30)
    connection.request("POST" if form else "GET", f"{parts.path}?{parts.query}", form, headers or {})
    response = connection.getresponse()
    response.text = response.read().decode()
    connection.close()
    return response


def session(link):
    return link.split("?")[0], {"Cookie": fetch(link).headers["Set-Cookie"].split(";")[0]}


def test_a_viewer_sees_no_actions_and_the_node_refuses_them(grove, app, page):
    agent = f"127.0.0.1:{grove.node('n4')['port']}"
    identity = grove.certificate("viewer", "support")
    with grove.serving("dashboard", "--no-open", "--identity", identity, "--endpoints", agent) as link:
        page.open(link)
        page.shows("Logged in as support with the role viewer")
        assert "key" not in page.driver.current_url
        for address in ["tree?path=/app/web", "mailbox?path=/app/jobs", "nodes"]:
            page.open(address)
            assert page.count("table") > 0 and page.count(".action") == 0
        base, cookie = session(link)
        assert fetch(base + "action", STOP, cookie | OWN_FORM).status == 403
        page.open("about:blank")
    assert grove.member("/app/web")["state"] == "running"


def test_a_producer_gets_no_dashboard(grove):
    result = grove.attempt("dashboard", "--no-open", "--identity", grove.certificate("producer", "till"))
    assert result.returncode == 4 and "viewer or admin" in result.stderr


def test_the_link_for_the_browser_works_once(grove):
    program, opened = grove.folder / "browser", grove.folder / "opened"
    program.write_text(f'#!/bin/sh\necho "$1" >{opened}\n')
    program.chmod(0o755)
    with grove.serving("dashboard", BROWSER=str(program)):
        link = wait_until("the browser", lambda: opened.exists() and opened.read_text().strip())
        assert [fetch(link).status, fetch(link).status] == [303, 401]


def test_a_token_logs_in_until_it_is_revoked(grove, page):
    address = grove.page_of("n1") + "node?node=n2"
    page.log_in(address, "wrong")
    page.shows("This token is unknown")
    page.log_in(address, grove.run("token", "create", "narrow", "--role", "producer"))
    page.shows("This token may not read")
    assert all("403" in message for message in page.console())
    token = grove.run("token", "create", "on-call", "--role", "admin")
    page.log_in(address, f" {token} ")
    page.shows("Node n2", "h1")
    page.follow("Log out")
    page.log_in(address, token)
    grove.run("token", "revoke", "on-call")
    page.shows("Log in", "h1")


def test_the_page_follows_a_proxy_to_a_login_on_another_origin(grove, page):
    base, cookie = session(grove.link)
    has_ended = Event()

    class Proxy(BaseHTTPRequestHandler):
        def do_GET(self):
            if has_ended.is_set():
                status, headers, text = 302, [("Location", grove.page_of("n1") + "login")], ""
            else:
                answer = fetch(base + self.path[1:], headers=cookie)
                status, headers, text = answer.status, answer.getheaders(), answer.text
            self.send_response(status)
            for name, value in headers:
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(text.encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        Thread(target=proxy.serve_forever, daemon=True).start()
        page.open(f"http://127.0.0.1:{proxy.server_port}/nodes")
        page.shows("Live", "#age")
        has_ended.set()
        page.shows("Log in", "h1")
        proxy.shutdown()


def test_bad_requests_are_refused_and_change_nothing(grove, app):
    base, cookie = session(grove.link)
    assert "default-src 'none'" in fetch(base, headers=cookie).headers["Content-Security-Policy"]
    for address, form, headers, status in [
        ("", None, {}, 401),
        ("?key=", None, {}, 401),
        ("action", STOP, OWN_FORM, 401),
        ("action", STOP, cookie, 403),
        ("action", STOP, cookie | {"Sec-Fetch-Site": "same-site"}, 403),
        ("action", STOP, cookie | {"Origin": "null"}, 403),
        ("action", STOP + "&x=" + "x" * 9000, cookie | OWN_FORM, 413),
        ("action", "do=stop&path=/app/web", cookie | OWN_FORM, 400),
        ("action?" + STOP, None, cookie, 200),
        ("action?do=purge&path=/app/jobs&cause=typo", None, cookie, 400),
        ("action?do=scale&path=/app/jobs&workers=0", None, cookie, 400),
        ("tree?path=app/web/&page=-1", None, cookie, 200),
        ("tree?path=%ff", None, cookie, 400),
        ("tree?path=/app/wbe", None, cookie, 404),
        ("nothing", None, cookie, 404),
    ]:
        assert fetch(base + address, form, headers).status == status, (address, headers)
    assert fetch(grove.page_of("n1") + "action", STOP, OWN_FORM).headers["Location"].startswith("./login")
    assert "open the page of a voter" in fetch(grove.page_of("n4")).text
    assert grove.member("/app/web")["state"] == "running"
