"""Custom domains with TLS; pebble is the ACME CA, and really fetches its challenges."""

import datetime
import http.client
import json
import socket
import ssl
import subprocess
import time
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from hostd.errors import AlreadyExistsError, InvalidError, PermissionDeniedError
from hostd.peer.trust import Trust
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir

pytestmark = pytest.mark.takes_turns

DEADLINE_S = 90
SHOP = """
import hostd
app = hostd.App("shop")

@app.function()
@hostd.wsgi_app(custom_domains=["Public.lab.test", "inside.lab.test"], requires_proxy_auth=False)
def site():
    def page(environ, start_response):
        start_response("200 OK", [])
        return [f"{environ['wsgi.url_scheme']} {environ['PATH_INFO']}".encode()]
    return page
"""


def get(port, name, path="/", *, ca=None):
    """Status and body, as soon as the port listens and has a certificate of this CA for the name."""
    deadline = time.monotonic() + DEADLINE_S
    while True:
        with closing(http.client.HTTPConnection(name, port)) as connection:
            try:
                connection.sock = socket.create_connection(("127.0.0.1", port), DEADLINE_S)
                if ca:
                    context = ssl.create_default_context(cadata=ca)
                    connection.sock = context.wrap_socket(connection.sock, server_hostname=name)
            except (ConnectionRefusedError, ssl.SSLCertVerificationError):
                assert time.monotonic() < deadline
                time.sleep(0.05)
                continue
            connection.request("GET", path)
            answer = connection.getresponse()
            return answer.status, answer.read().decode()


@pytest.fixture(scope="module")
def ports():
    """Free, and all different."""
    names = ("web", "challenges", "acme", "acme_admin", "dns", "dns_admin")
    return SimpleNamespace(**{name: free_port() for name in names})


@pytest.fixture(scope="module")
def pebble(ports, tmp_path_factory):
    """A CA whose DNS knows public.lab.test and no other name."""
    home = tmp_path_factory.mktemp("pebble")
    now = datetime.datetime.now(datetime.UTC)
    trust = Trust.found(home, "pebble", "h-pebble", now)
    (home / "own.pem").write_text("".join(trust.certificate_for_people(["127.0.0.1"], now)))
    config = {
        "listenAddress": f"127.0.0.1:{ports.acme}",
        "managementListenAddress": f"127.0.0.1:{ports.acme_admin}",
        "certificate": "own.pem",
        "privateKey": "own.pem",
        "httpPort": ports.challenges,
    }
    (home / "config").write_text(json.dumps({"pebble": config}))
    env = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0"}
    commands = (
        f"pebble-challtestsrv -dns01 127.0.0.1:{ports.dns} -management 127.0.0.1:{ports.dns_admin}"
        " -http01= -https01= -tlsalpn01= -defaultIPv4= -defaultIPv6=",
        f"pebble -config config -dnsserver 127.0.0.1:{ports.dns}",
    )
    with ExitStack() as stack:
        for command in commands:
            process = stack.enter_context(subprocess.Popen(command.split(), cwd=home, env=env))
            stack.callback(process.kill)
        get(ports.dns_admin, "127.0.0.1")
        with closing(http.client.HTTPConnection("127.0.0.1", ports.dns_admin, DEADLINE_S)) as dns:
            for path, body in (
                ("/set-default-ipv4", {"ip": ""}),
                ("/set-default-ipv6", {"ip": ""}),
                ("/add-a", {"host": "public.lab.test.", "addresses": ["127.0.0.1"]}),
            ):
                dns.request("POST", path, json.dumps(body))
                dns.getresponse().read()
        get(ports.acme, "127.0.0.1", "/dir", ca=trust.ca_certificate)
        root = get(ports.acme_admin, "127.0.0.1", "/roots/0", ca=trust.ca_certificate)[1]
        yield SimpleNamespace(bundle=home / "ca.crt", root=root)


@pytest.fixture(scope="module")
def daemon(ports, pebble, tmp_path_factory):
    settings = {
        # 127.0.0.1 in a form that hostd takes for a name, so that it speaks TLS there.
        "web.listen": f"127.1:{ports.web}",
        "web.domain": "web.lab.test",
        "web.custom_domains": "lab.test,hostd",
        "web.acme_directory": f"https://127.0.0.1:{ports.acme}/dir",
        "web.acme_listen": f"127.0.0.1:{ports.challenges}",
        "web.acme_ca_bundle": pebble.bundle,
    }
    home = tmp_path_factory.mktemp("shop")
    (home / "shop.py").write_text(SHOP)
    with DaemonProcess(shared_data_dir(), **settings) as process:
        done = process.hostctl("deploy", str(home / "shop.py"))
        assert f"https://public.lab.test:{ports.web}/" in done.stdout, done.stderr
        yield process


@pytest.mark.long
def test_a_domain_has_the_acme_certificate_or_else_one_of_the_cluster(daemon, ports, pebble):
    own = (daemon.data_dir / "pki/ca.crt").read_text()
    assert get(ports.web, "127.0.0.1", "/web/shop-site/a", ca=own) == (200, "https /a")
    assert get(ports.web, "public.lab.test", "/web/x/", ca=pebble.root) == (200, "https /web/x/")
    assert "the ACME CA gave no certificate" in daemon.log()
    assert get(ports.web, "inside.lab.test", ca=own) == (200, "https /")


def test_no_app_answers_on_the_port_without_tls(daemon, ports):
    assert get(ports.challenges, "public.lab.test")[0] == 308
    assert get(ports.challenges, "bank.example", "/.well-known/acme-challenge/a")[0] == 404


def claim(daemon, route, domain):
    ask = daemon.client().request
    image = ask("GET", "/api/v1/deployments/main/shop")["app"]["functions"][0]["image_id"]
    web = {"kind": "asgi", "custom_domains": [domain]}
    spec = {"name": "f", "image_id": image, "module": "m", "qualname": "f", "web": web}
    return ask("POST", f"/api/v1/{route}", {"name": "thief", "functions": [spec]})


@pytest.mark.parametrize(
    ("domain", "error"),
    [
        ("public.lab.test", AlreadyExistsError),
        ("otherlab.test", PermissionDeniedError),
        ("h-1.host.hostd", PermissionDeniedError),
        ("localhost.lab.test", PermissionDeniedError),
        ("shop-site.web.lab.test", PermissionDeniedError),
        ("h-1.HOST.hostd", InvalidError),
        ("*.lab.test", InvalidError),
        ("a.lab.test\n", InvalidError),
        ("127.0.0.1", InvalidError),
    ],
)
def test_names_of_others_cannot_be_claimed(daemon, domain, error):
    with pytest.raises(error, match="custom domain"):
        claim(daemon, "deployments", domain)


def test_an_app_that_only_runs_gets_no_domain(daemon):
    claim(daemon, "apps", "public.lab.test")
    assert daemon.client().request("GET", "/api/v1/endpoints/thief-f-dev")["custom_urls"] == []
