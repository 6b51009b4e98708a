"""A private endpoint on an open port with TLS, through a host that does not lead."""

import re
import subprocess

import pytest

from tests.cluster.lab import Lab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

PROGRAM = """
import ssl, urllib.request, hostd
app = hostd.App("board")

@app.function(cpu=0.1)
@hostd.wsgi_app()
def page():
    def answer(environ, start):
        start("200 OK", [])
        return [b"cookie: " + environ.get("HTTP_COOKIE", "none").encode()]
    return answer

@app.function(cpu=0.1)
def visit():
    context = ssl._create_unverified_context()
    return urllib.request.urlopen(page.get_web_url(), context=context).status
"""
AS_TAB = ("-H", "Sec-Fetch-Mode: navigate")


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    program = tmp_path_factory.mktemp("app") / "board.py"
    program.write_text(PROGRAM)
    made = Lab(2)
    ports = ", ".join(f"{made.address(number)}:7902" for number in (1, 2))
    for host in made.hosts:
        host.settings |= {"web.listen": "0.0.0.0:7902", "runtime.open_addresses": ports}
    with made:
        made.join_all()
        printed = made.hosts[0].hostctl("deploy", str(program), check=True).stdout
        made.link_path = re.search(r"/web/\S+", printed)[0]
        yield made


def curl(lab, path, *options):
    """Ask the second host from outside of the lab."""
    trust = ("--cacert", lab.hosts[0].data_dir / "pki/ca.crt")
    command = [*lab.outside, "curl", "-sS", "--noproxy", "*", *trust, *options]
    url = f"https://{lab.address(2)}:7902{path}"
    return subprocess.check_output([*command, url], text=True, timeout=120)


def test_a_link_of_one_host_gives_a_cookie_at_another(lab, tmp_path):
    assert curl(lab, lab.link_path, *AS_TAB, "-L", "-c", tmp_path / "jar") == "cookie: none"


def test_a_tab_is_sent_to_the_web_ui_of_the_host_that_it_has_reached(lab):
    target = curl(lab, "/web/board-page/", *AS_TAB, "-w", "%{redirect_url}")
    assert target.startswith(f"https://{lab.address(2)}:7900/endpoints/board-page/open?")


def test_a_function_reaches_its_owners_endpoint_at_the_open_port(lab):
    answer = lab.hosts[0].client().request("POST", "/api/v1/call/main/board/visit", {"wait_s": 55})
    assert answer["result"] == 200
