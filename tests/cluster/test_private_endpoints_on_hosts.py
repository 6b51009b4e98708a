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


def open_web_ports(lab, *numbers):
    ports = ", ".join(f"{lab.address(number)}:7902" for number in numbers)
    lab.hosts[1].hostctl("cluster", "set", "runtime.open_addresses", ports, check=True)


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    program = tmp_path_factory.mktemp("app") / "board.py"
    program.write_text(PROGRAM)
    made = Lab(2)
    for host in made.hosts:
        host.settings |= {"web.listen": "0.0.0.0:7902"}
    with made:
        made.join_all()
        open_web_ports(made, 1, 2)
        printed = made.hosts[0].hostctl("deploy", str(program), check=True).stdout
        made.link_path = re.search(r"/web/\S+", printed)[0]
        yield made


def curl(lab, path, *options):
    """Ask the second host from outside of the lab."""
    trust = ("--cacert", lab.hosts[0].data_dir / "pki/ca.crt")
    command = [*lab.outside, "curl", "-sS", "--noproxy", "*", *trust, *options]
    url = f"https://{lab.address(2)}:7902{path}"
    return subprocess.check_output([*command, url], text=True, timeout=120)


def test_a_link_of_one_host_gives_a_cookie_at_the_endpoints_own_port_of_another(lab, tmp_path):
    options = ("-L", "-c", tmp_path / "jar", "-w", " at %{url_effective}")
    said = curl(lab, lab.link_path, *AS_TAB, *options)
    assert re.fullmatch(rf"cookie: none at https://{lab.address(2)}:17\d\d\d/", said)


def test_a_tab_is_sent_to_the_web_ui_of_the_host_that_it_has_reached(lab):
    target = curl(lab, "/web/board-page/", *AS_TAB, "-w", "%{redirect_url}")
    assert target.startswith(f"https://{lab.address(2)}:7900/endpoints/board-page/open?")


def test_a_function_reaches_its_owners_endpoint_at_the_open_port(lab):
    answer = lab.hosts[0].client().request("POST", "/api/v1/call/main/board/visit", {"wait_s": 55})
    assert answer["result"] == 200


def test_an_address_that_is_taken_away_is_closed_to_the_next_job_on_each_host(lab):
    targets = [(lab.address(number), 7902) for number in (1, 2)]
    code = f"import socket; print([socket.socket().connect_ex(each) == 0 for each in {targets}])"
    hosts = lab.hosts[0].client().request("GET", "/api/v1/hosts")["items"]
    submit = ("-q", "submit", "--no-files", "--wait", "--host")
    open_web_ports(lab, 2)
    try:
        done = [lab.hosts[0].hostctl(*submit, e["name"], "python3", "-c", code) for e in hosts]
    finally:
        open_web_ports(lab, 1, 2)
    assert ["[False, True]" in each.stdout for each in done] == [True, True], done
