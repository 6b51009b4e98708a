"""The line that ``hostctl token create`` prints, run as on a laptop."""

import json
import os
import subprocess
import sys
import venv
from contextlib import closing

import pytest

from hostd.sdk.client import Client
from tests.daemon_process import DaemonProcess, free_port

pytestmark = [pytest.mark.root, pytest.mark.slow]


def line_of(host):
    assert host.hostctl("user", "add", "ada").returncode == 0
    done = host.hostctl("token", "create", "--user", "ada")
    rows = dict(line.split(maxsplit=1) for line in done.stdout.splitlines())
    return rows.get("laptop"), done.stderr


def on_laptop(home, script, **environ):
    """Run with a home of its own and the system's Python, in which pip refuses to install."""
    kept = {k: v for k, v in os.environ.items() if not k.startswith(("HOSTD_", "PYTHON", "XDG_"))}
    kept |= {"HOME": str(home), "PATH": "/usr/bin:/bin", "VIRTUAL_ENV": "", "CONDA_PREFIX": ""}
    return subprocess.run(
        ["sh", "-ec", script],
        env=kept | environ,
        cwd=home,
        capture_output=True,
        text=True,
        timeout=300,
    )


@pytest.mark.long
def test_line_installs_the_client_and_logs_in_also_after_a_restart_of_the_host(tmp_path):
    port = free_port()
    settings = {"api.listen": f"0.0.0.0:{port}", "peer.advertise": "127.0.0.1"}
    with DaemonProcess(tmp_path / "data", **settings) as host:
        line, said = line_of(host)
        assert (said, f" https://127.0.0.1:{port}/client.sh " in line) == ("", True)
        host.stop()
        host.start()
        other_key = line.replace(line.split()[3], "sha256//" + "A" * 43 + "=")
        assert "does not match pinned" in on_laptop(tmp_path, other_key).stderr
        assert not (tmp_path / ".local").exists()
        done = on_laptop(tmp_path, line)
        assert (done.returncode, "logged in as ada" in done.stderr) == (0, True), done.stderr
        who = on_laptop(tmp_path, ".local/bin/hostctl whoami -o json")
        assert json.loads(who.stdout)["name"] == "ada"


@pytest.mark.long
def test_line_installs_into_the_active_environment_and_says_when_the_api_is_closed(tmp_path):
    environment = tmp_path / "project"
    venv.create(environment, symlinks=True)
    # pip, click and cloudpickle are those of the tests; the project's own hostd is not among them.
    site = next(environment.glob("lib/python3*/site-packages"))
    (site / "tests.pth").write_text(next(p for p in sys.path if p.endswith("site-packages")))
    with DaemonProcess(tmp_path / "data", **{"api.listen": "127.0.0.1:0"}) as host:
        line, said = line_of(host)
        assert 'set api.listen = "0.0.0.0:7900"' in said
        done = on_laptop(tmp_path, line, VIRTUAL_ENV=str(environment))
        assert done.returncode == 0, done.stderr
        found = on_laptop(tmp_path, "project/bin/python -c 'import hostd; print(hostd.__file__)'")
        assert found.stdout == f"{site}/hostd/__init__.py\n"
        assert not (tmp_path / ".local/bin").exists()


def test_token_is_shown_although_no_laptop_can_reach_the_host(tmp_path):
    with DaemonProcess(tmp_path / "data") as host:
        line, said = line_of(host)
        assert (line, "listens on its socket only" in said) == (None, True)
        made = host.hostctl("token", "create", "--user", "ada", "-o", "json")
        assert json.loads(made.stdout)["token"].startswith("hostd_")


def test_a_line_that_is_asked_for_over_tcp_has_the_port(tmp_path):
    url = f"http://127.0.0.1:{(port := free_port())}"
    with DaemonProcess(tmp_path / "data", **{"api.listen": f"127.0.0.1:{port}"}) as host:
        host.hostctl("user", "add", "ada", check=True)
        token = host.client().request("POST", "/api/v1/tokens", {"user": "ada", "name": "t"})
        with closing(Client(url=url, token=token["token"])) as client:
            assert f" {url}/client.sh " in client.request("GET", "/api/v1/client")["command"]
