"""A sandbox reaches the internet, also through the site's proxy, and of the lab what it was given.

The daemon runs on a host that is a namespace of our own; the servers are in the one next to it.
"""

import base64
import contextlib
import http.server
import json
import re
import shlex

import pytest

import hostd
from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.firewall_site import ELSEWHERE, HOST, INTERNET, LAN, Site
from tests.support.site_servers import Echo, serving

pytestmark = pytest.mark.takes_turns

OPEN, CLOSED, INDEX, PROXY = 5000, 5001, 5002, 3128
PUBLIC_SERVER = INTERNET
"""A server of the lab whose address is not private. ``ELSEWHERE`` is the internet here."""
PASSWORD = "p%40ss-of-the-site"
AUTHORIZATION = "Basic " + base64.b64encode(b"lab:p@ss-of-the-site").decode()
TOOLS = """
import http.client, json, os, socket, sys, urllib.parse, urllib.request
def dials(*places):
    return [socket.socket().connect_ex(each) == 0 for each in places]
def fetch(url, **options):
    try:
        return urllib.request.urlopen(urllib.request.Request(url, **options), timeout=20).read().decode()
    except urllib.error.HTTPError as error:
        return f"{error.code} {error.read().decode()}"
def by_proxy(host, port):
    connection = http.client.HTTPConnection(urllib.parse.urlsplit(os.environ["https_proxy"]).netloc)
    connection.set_tunnel(host, port)
    try:
        connection.request("GET", "/inside")
    except OSError as error:
        return str(error)
    return connection.getresponse().read().decode()
"""
asked = []


class Proxy(http.server.BaseHTTPRequestHandler):
    """It needs the password, and pretends to reach every destination."""

    def do_GET(self):
        asked.append(self.path)
        body = self.rfile.read(int(self.headers["Content-Length"] or 0)).decode()
        has_password = self.headers["Proxy-Authorization"] == AUTHORIZATION
        is_down = "down.example" in self.path
        self.send_response(503 if is_down else 200 if has_password else 407)
        if is_down:  # Squid's error pages repeat the request.
            self.send_header("X-Squid-Error", "ERR_CONNECT_FAIL 111")
        self.end_headers()
        self.wfile.write((str(self.headers) if is_down else f"proxied {self.path}{body}").encode())

    do_POST = do_GET

    def do_TRACE(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(str(self.headers).encode())

    def do_CONNECT(self):
        asked.append(self.path)
        self.send_response(200 if self.headers["Proxy-Authorization"] == AUTHORIZATION else 407)
        self.end_headers()
        first = self.rfile.readline().decode().strip()
        while self.rfile.readline().strip():
            pass
        self.wfile.write(f"HTTP/1.0 200 OK\r\n\r\n{self.path} got {first}".encode())

    def log_message(self, *_):
        pass


OPENED = f"mlflow.lab:{OPEN},{HOST}:{OPEN},{PUBLIC_SERVER}:{OPEN}"


def open_addresses(daemon, text):
    daemon.hostctl("cluster", "set", "runtime.open_addresses", text, check=True)


@pytest.fixture(scope="module")
def lab():
    with Site(shares_run=True) as site, contextlib.ExitStack() as stack:
        site.name_addresses.update({"mlflow.lab": LAN, "inner.example": "10.251.0.9"})
        for port in (OPEN, CLOSED, INDEX):
            stack.enter_context(serving(site.world, ("0.0.0.0", port), Echo))
        stack.enter_context(serving(site.host, (HOST, OPEN), Echo))
        stack.enter_context(serving(site.world, (LAN, PROXY), Proxy))
        daemon = DaemonProcess(shared_data_dir())
        proxy = f"http://lab:{PASSWORD}@{LAN}:{PROXY}"
        variables = [f"http_proxy={proxy}", f"https_proxy={proxy}", "no_proxy=.uni"]
        variables.append(f"PIP_INDEX_URL=http://mlflow.lab:{INDEX}/simple")
        daemon.prefix = [*site.prefix, "env", *variables]
        stack.enter_context(daemon)
        open_addresses(daemon, OPENED)
        yield daemon
        daemon.hostctl("cluster", "unset", "runtime.open_addresses", check=True)


@pytest.fixture(scope="module")
def box(lab):
    with hostd.Sandbox.create(client=lab.client(), timeout=900) as made:
        yield made


def value_in(box, expression):
    process = box.exec("python3", "-c", f"{TOOLS}\nprint(json.dumps({expression}))")
    assert process.wait() == 0, process.stderr.read()
    return json.loads(process.stdout.read())


SERVERS = [(LAN, OPEN), (HOST, OPEN), (PUBLIC_SERVER, OPEN)]


def test_a_job_reaches_the_opened_servers(lab):
    words = ("-q", "submit", "--no-files", "--wait", "python3", "-c")
    done = lab.hostctl(*words, f"{TOOLS}\nprint(dials(*{SERVERS}))")
    assert "[True, True, True]" in done.stdout


def test_the_command_in_a_refusal_opens_a_server_to_jobs_but_to_no_running_sandbox(lab, box):
    dial = f"dials(({LAN!r}, {OPEN}), ({LAN!r}, {CLOSED}))"
    words = ("-q", "submit", "--no-files", "--wait", "python3", "-c", f"{TOOLS}\nprint({dial})")
    refused = lab.hostctl(*words[:-1], f"{TOOLS}\nassert all({dial})")
    command = re.search(r"hostctl (cluster set .*)", refused.stdout + refused.stderr)[1]
    try:
        lab.hostctl(*shlex.split(command), check=True)
        assert "[True, True]" in lab.hostctl(*words).stdout
        assert value_in(box, dial) == [False, False]
    finally:
        open_addresses(lab, OPENED)
    assert "[True, False]" in lab.hostctl(*words).stdout


def test_a_sandbox_reaches_none_of_them(box):
    assert value_in(box, f"dials(*{SERVERS}, ({LAN!r}, {CLOSED}))") == [False] * 4


def test_it_reaches_the_internet_and_the_sites_package_index(box):
    assert value_in(box, f"dials(({ELSEWHERE!r}, {OPEN}), ({LAN!r}, {INDEX}))") == [True, True]


def test_it_uses_the_proxy_for_requests_and_for_tunnels(box):
    calls = "fetch('http://far.example/a?b'), fetch('http://far.example/c', data=b' with a body')"
    assert value_in(box, f"[{calls}, by_proxy('far.example', 443)]") == [
        "proxied http://far.example/a?b",
        "proxied http://far.example/c with a body",
        "far.example:443 got GET /inside HTTP/1.1",
    ]


def test_it_does_not_see_the_password(box):
    seen = [
        "dict(os.environ)",
        "open('/proc/1/environ').read()",
        "fetch('http://far.example/', method='TRACE')",
        "fetch('http://down.example/')",
    ]
    text = json.dumps(value_in(box, f"[{', '.join(seen)}]"))
    assert "ss-of-the-site" not in text
    assert AUTHORIZATION not in text


@pytest.mark.parametrize(
    "host",
    [LAN, HOST, PUBLIC_SERVER, "mlflow.lab", "inner.example", "wiki.uni", "wiki", "10.251.2"],
)
def test_the_proxy_is_not_asked_for_the_lab(box, host):
    asked.clear()
    assert "403" in value_in(box, f"by_proxy({host!r}, {OPEN})")
    assert asked == []
    assert ("outbound", f"{host}:{OPEN}") in box.network_denials()


@pytest.mark.parametrize(
    ("lists", "reached"),
    [
        ({"cidr_allowlist": [f"{LAN}/32"]}, [True, False, False, False]),
        ({"cidr_allowlist": [f"{HOST}/32"]}, [False, True, False, False]),
        ({"cidr_allowlist": ["0.0.0.0/0"]}, [False, False, False, True]),
        ({"cidr_allowlist": ["0.0.0.0/0", LAN, HOST, PUBLIC_SERVER]}, [True, True, True, True]),
        ({"outbound_domain_allowlist": ["mlflow.lab"]}, [True, False, False, False]),
        ({"outbound_domain_allowlist": ["*"]}, [False, False, False, True]),
    ],
)
def test_its_user_gives_it_a_server_by_naming_that(lab, lists, reached):
    names = "outbound_domain_allowlist" in lists
    first, last = ("mlflow.lab", "far.example") if names else (LAN, ELSEWHERE)
    places = [(first, OPEN), *SERVERS[1:], (last, OPEN)]
    code = f"[socket.socket().connect_ex(e) == 0 if resolves(e[0]) else False for e in {places}]"
    resolves = "lambda name: not os.system(f'getent ahostsv4 {name} > /dev/null')"
    with hostd.Sandbox.create(client=lab.client(), **lists) as given:
        assert value_in(given, f"(lambda resolves: {code})({resolves})") == reached
        assert value_in(given, f"dials(({LAN!r}, {CLOSED}))") == [False]


def test_a_server_is_given_and_taken_back_while_it_runs(box):
    box.set_outbound_network_policy(outbound_cidr_allowlist=["0.0.0.0/0", LAN])
    assert value_in(box, f"dials(({LAN!r}, {OPEN}))") == [True]
    box.set_outbound_network_policy()
    assert value_in(box, f"dials(({LAN!r}, {OPEN}))") == [False]


def test_all_of_this_outlives_the_daemon(lab, box):
    lab.kill9()
    lab.start()
    assert value_in(box, f"[*dials(*{SERVERS}), fetch('http://far.example/')]") == [
        *[False] * 3,
        "proxied http://far.example/",
    ]
