"""Work reaches the lab's open servers and its proxy, and is told why the rest is closed.

The daemon runs on a host that is a namespace of our own; the servers are in the one next to it.
"""

import contextlib
import json
import re
import sys
from types import SimpleNamespace

import pexpect
import pytest

import hostd
from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.firewall_site import HOST, LAN, Site
from tests.support.site_servers import serving

pytestmark = pytest.mark.takes_turns

OPEN, CLOSED, PROXY = 5000, 5001, 3128
TRY = f"""
import socket, sys, urllib.request
def fetch(url):
    try:
        return urllib.request.urlopen(url, timeout=20).read().decode()
    except OSError as error:
        return str(error)
def everything():
    return [fetch("http://mlflow.lab:{OPEN}/runs"), fetch("http://far.example/data")]
def closed():
    socket.create_connection(("{LAN}", {CLOSED}))
"""
ANSWERS = [f"{OPEN} got /runs", f"{PROXY} got http://far.example/data"]
REFUSED = "<urlopen error [Errno 111] Connection refused>"
EXPLAINED = f'adding "{LAN}:{CLOSED}" to the setting runtime.open_addresses'
PROGRAM = f"""{TRY}
import os, hostd
app = hostd.App("site")
def look():
    return [*everything(), open(os.environ["REQUESTS_CA_BUNDLE"]).read()]

@app.function()
def plain(): return look()

@app.function(enable_memory_snapshot=True)
def forked(): return look()

@app.function()
def fails(): closed()

@app.local_entrypoint()
def main():
    print(plain.remote(), forked.remote())
    fails.remote()
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    top = tmp_path_factory.mktemp("site")
    (top / "ca.crt").write_text("the site's CA")
    (top / "program.py").write_text(PROGRAM)
    settings = {
        "runtime.open_addresses": f"mlflow.lab:{OPEN}, {HOST}:{OPEN}, gone.lab",
        "runtime.ca_bundle": top / "ca.crt",
    }
    with Site(shares_run=True) as site, contextlib.ExitStack() as stack:
        site.name_addresses.update({"mlflow.lab": LAN, "gone.lab": "127.0.0.1"})
        for port in (OPEN, CLOSED, PROXY):
            stack.enter_context(serving(site.world, (LAN, port)))
            stack.enter_context(serving(site.host, (HOST, port)))
        daemon = DaemonProcess(shared_data_dir(), **settings)
        daemon.prefix = [*site.prefix, "env", f"HTTP_PROXY=http://{LAN}:{PROXY}", "no_proxy=.uni"]
        stack.enter_context(daemon)
        yield SimpleNamespace(host=daemon, top=top)


def job(lab, code, *options):
    words = ("-q", "submit", "--no-files", "--wait", *options, "python3", "-c", TRY + code)
    done = lab.host.hostctl(*words)
    return done.stdout + done.stderr


def test_a_job_reaches_open_servers_directly_and_the_rest_through_the_proxy(lab):
    said = job(lab, f"print(everything(), fetch('http://{HOST}:{OPEN}/own')); closed()")
    assert f"{ANSWERS} {OPEN} got /own" in said
    assert "No route to host" in said
    assert said.count(EXPLAINED) == 1


def test_other_ports_of_the_host_and_privileged_source_ports_stay_closed(lab):
    code = f"""
low = socket.socket(); low.bind(("", 700))
print(socket.socket().connect_ex(("{HOST}", {CLOSED})), low.connect_ex(("{LAN}", {OPEN})))
"""
    assert job(lab, code).split()[:2] == ["113", "113"]


def test_a_jobs_own_proxy_wins_and_its_exceptions_are_added(lab):
    show = "import os; print([os.getenv(n) for n in ('http_proxy', 'HTTP_PROXY', 'NO_PROXY')])"
    assert job(lab, show, "--env", "HTTP_PROXY=mine").strip() == "[None, 'mine', None]"
    said = job(lab, show, "--env", "no_proxy=mine.lab")
    assert re.search(r"'mine.lab,10\.117\.\d+\.1,.uni,localhost,", said)  # The mirror of models.


def test_functions_have_the_same_and_a_failed_call_says_why(lab):
    done = lab.host.hostctl("run", str(lab.top / "program.py"))
    assert done.stdout.count(str([*ANSWERS, "the site's CA"])) == 2, done
    assert "runtime.open_addresses" in done.stdout + done.stderr


def test_a_shell_is_told_while_it_runs_and_at_its_end(lab):
    connect = f"bash -c 'echo > /dev/tcp/{LAN}/{CLOSED}'"
    assert EXPLAINED in lab.host.hostctl("shell", "-c", connect).stderr
    arguments = ["-m", "hostd.cli", "shell"]
    with pexpect.spawn(sys.executable, arguments, env=lab.host.environ, timeout=60) as shell:
        shell.expect("# ")
        shell.sendline(connect)
        shell.expect_exact(EXPLAINED)
        shell.sendline("exit 0")
        shell.expect(pexpect.EOF)


def test_a_sandbox_lacks_the_open_servers_and_with_lists_the_proxy_too(lab):
    client, code = lab.host.client(), f"{TRY}\nprint(everything()); closed()"
    with hostd.Sandbox.create(client=client) as box:
        process = box.exec("python3", "-c", code)
        assert (process.stdout.read().strip(), process.wait()) == (str([REFUSED, ANSWERS[1]]), 1)
        assert "Connection refused" in process.stderr.read()
        path = f"/api/v1/sandboxes/{box.object_id}/denials"
        assert f"{LAN}:{CLOSED}" in json.dumps(client.request("GET", path))
    with hostd.Sandbox.create(client=client, cidr_allowlist=["203.0.113.0/24"]) as box:
        code = f"import os, socket; print(os.getenv('http_proxy'), socket.socket().connect_ex({(LAN, OPEN)}))"
        assert box.exec("python3", "-c", code).stdout.read().split() == ["None", "111"]


def test_doctor_names_a_server_that_cannot_be_opened(lab):
    checks = json.loads(lab.host.hostctl("--json", "doctor").stdout)
    assert "gone.lab has no IPv4 address outside the loopback" in json.dumps(checks)
