"""hostctl and the SDK on Python for Windows under wine, installed by the lab's line, over TLS."""

import json
import os
import re
import shutil
from pathlib import Path

import pexpect
import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.support.flaky_network import FlakyNetwork
from tests.support.tutorial import check_training, script_of_tutorial
from tests.support.wine import windows_laptop
from tests.workspace_visitor import ECHO_TOOL, Visitor

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]
APP = """
import hostd, pathlib
app = hostd.App("windows")
data = hostd.Volume.from_name("of-app", create_if_missing=True)

@app.function(cpu=0.1, volumes={pathlib.Path("/mnt/data"): data})
def sibling(path):
    print("\\u2713 called")
    assert path.parent.is_dir()
    return path.with_name("b.csv")

@app.function(cpu=0.1)
def sleep(seconds: float):
    import time
    print("asleep")
    time.sleep(seconds)
    return "awake"

@app.local_entrypoint()
def main():
    print(sibling.remote(pathlib.Path("/mnt/data/a.csv")))
"""


@pytest.fixture(scope="module")
def host():
    settings = {"api.listen": f"0.0.0.0:{free_port()}", "peer.advertise": "127.0.0.1"}
    with DaemonProcess(shared_data_dir(), **settings) as made:
        yield made
    shutil.rmtree(made.data_dir / "workspaces", ignore_errors=True)


@pytest.fixture(scope="module")
def laptop(host, tmp_path_factory):
    invitation = json.loads(host.hostctl("user", "invite", "zoe", "--json").stdout)["items"][0]
    with windows_laptop(tmp_path_factory.mktemp("windows")) as made:
        assert "logged in as zoe" in made.install(invitation["windows_command"]).stderr
        yield made


@pytest.fixture(autouse=True)
def _own_directory(laptop, tmp_path, monkeypatch):
    (laptop.home / tmp_path.name).mkdir()
    monkeypatch.chdir(laptop.home / tmp_path.name)


@pytest.fixture(scope="module")
def workspace(laptop):
    laptop.run("hostctl workspace create dev --cpu 0.25 --image debian_slim")
    yield "dev"
    laptop.run("hostctl workspace delete --yes dev")


def status_of(console):
    console.expect(pexpect.EOF)
    return console.wait()


def test_the_tutorial_leads_to_a_trained_model(laptop):
    said = laptop.run(script_of_tutorial("## 2.")).stdout
    check_training(said, [Path(f"circle/results/{n}/model.json").read_text() for n in range(3)])


def test_every_command_can_be_loaded(laptop):
    program = "import hostd.cli as c; [__import__('hostd.cli.' + m) for m, *_ in [*c.COMMANDS.values(), ['hub']]]"
    assert laptop.run(f'python -c "{program}"').stderr == ""


def test_scripts_are_executable_and_windows_paths_reach_their_files(laptop):
    Path("sub").mkdir()
    Path("sub/main.sh").write_bytes(b'./sub/helper "$1" "${2#*=}" "$3" "$FILE"\r\n')
    Path("sub/helper").write_bytes(b'#!/bin/sh\r\ncat "$@"; stat -c %a "$1"\r\n')
    Path("sub/a.txt").write_text("✓\n")
    words = r"""'.\sub\main.sh' 'sub\a.txt' '--in=SUB\A.txt' "$(winepath -w sub/a.txt)" 'out\new' 'D:\data'"""
    done = laptop.run(rf"hostctl submit --wait --env 'FILE=sub\a.txt' {words}")
    assert done.stdout.endswith("✓\n" * 4 + "644\n")
    assert re.findall("warning: (.*\\\\.*)", done.stderr) == [
        r"the cluster runs Linux, so write out\new with / if it is a path",
        r"D:\data is a path of this machine, which the cluster does not have",
    ]
    assert "✓" in laptop.run(r"hostctl submit --name cat --wait 'cat sub\a.txt'").stdout
    again = laptop.run(r"hostctl job rerun cat --command 'cat sub\a.txt'")
    assert r"write sub\a.txt with /" in again.stderr


def test_a_download_keeps_every_content_and_finds_it_again(laptop):
    names = [
        "N.txt",
        "n.txt",
        "aux.log",
        "10:30/a?",
        "dot.",
        "dot",
        "a\\b",
        "/".join(["long" * 30] * 3),
    ]
    Path("write.py").write_text(
        f"import pathlib\nfor p in map(pathlib.Path, {names}):\n"
        "    p.parent.mkdir(parents=True, exist_ok=True); p.write_text(str(p))"
    )
    get = "hostctl job get names --wait --to got"
    said = laptop.run(f"hostctl submit --name names write.py; {get}").stderr
    assert sorted(each.read_text() for each in Path("got").rglob("*") if each.is_file()) == sorted(
        names
    )
    assert "aux.log is saved as aux_.log" in said
    own_name = "from hostd.sdk.transfer.part_files import own_name; print(own_name())"
    Path("got", laptop.run(f"python -c '{own_name}'").stdout.strip()).touch()
    assert f"{len(names)} there already" in laptop.run(get).stdout
    assert list(Path("got").glob(".hostd*")) == []


def test_an_app_is_run_deployed_and_called(laptop):
    Path("app.py").write_text(APP)
    assert {"✓ called", "/mnt/data/b.csv"} <= set(
        laptop.run("hostctl run app.py").stdout.split("\n")
    )
    Path("user.py").write_text(
        "import asyncio, hostd\nsleep = hostd.Function.from_name('windows', 'sleep')\n"
        "print(sleep.spawn(1).get(), *sleep.map([0, 1]), asyncio.run(sleep.remote.aio(25)))"
    )
    assert "awake awake awake awake" in laptop.run("hostctl deploy app.py; python user.py").stdout


def test_a_project_is_installed_from_a_subdirectory(laptop):
    Path("src/steps").mkdir(parents=True)
    Path(".git").mkdir()
    Path("requirements.txt").write_bytes(b"-r src/more.txt\r\n")
    Path("src/more.txt").write_text("six\r\n", "utf-16")
    Path("src/steps/go.py").write_text("import six; print('has', six.__name__)")
    assert "has six" in laptop.run(r"cd src; hostctl submit --wait --project 'steps\go.py'").stdout


def test_a_list_of_packages_may_lie_on_another_drive(laptop, tmp_path):
    (tmp_path / "requirements.txt").write_text("six\n")
    Path("go.py").write_text("import six; print('has', six.__name__)")
    elsewhere = f"Z:{tmp_path}/requirements.txt"
    assert not laptop.run("python -c 'import os; print(os.getcwd())'").stdout.startswith("Z:")
    assert "has six" in laptop.run(f"hostctl submit --wait --requirements {elsewhere} go.py").stdout


@pytest.mark.parametrize(
    "words", ["run app.py::sleep --seconds 3000", "submit --name nap --wait nap.sh"]
)
def test_ctrl_c_ends_a_command_that_waits(laptop, host, words):
    Path("app.py").write_text(APP)
    Path("nap.sh").write_text("echo asleep; exec sleep 3000")
    with laptop.console(f"hostctl {words}") as console:
        console.expect("asleep")
        console.sendintr()
        assert status_of(console) == 130
    laptop.run("hostctl job cancel --mine --yes")


def test_serve_loads_a_saved_file_again(laptop):
    Path("app.py").write_text(APP.replace('"windows"', '"first"'))
    with laptop.console("hostctl serve app.py") as console:
        console.expect("first.{1,9}is.{1,9}live")
        Path("app.py").write_text(APP.replace('"windows"', '"second"'))
        console.expect("second.{1,9}is.{1,9}live")
        console.sendintr()
        assert status_of(console) == 130


def test_a_sandbox_gets_files_and_pipes_unchanged(laptop):
    Path("sent").write_bytes(data := b"\r\n\x1a\n" + os.urandom(3_000_000))
    laptop.run("""
        box=$(hostctl sandbox create -o id)
        hostctl sandbox cp sent $box:/tmp/file
        cat sent | hostctl exec $box -- cat - /tmp/file | cat > back
        hostctl sandbox stop $box
    """)
    assert Path("back").read_bytes() == data * 2


@pytest.mark.parametrize("fault", ["cut", "change"])
def test_a_lost_link_is_a_pause(laptop, host, workspace, fault):
    Path("sent").write_bytes(data := os.urandom(2_000_000))
    access = host.client().request("POST", "/api/v1/access")
    token = json.loads(host.hostctl("token", "create", "--user", "zoe", "--json").stdout)["token"]
    with FlakyNetwork(int(host.settings["api.listen"].partition(":")[2])) as network:
        network.after(1_000_000, network.change if fault == "change" else lambda: network.cut(2))
        variables = f"HOSTD_URL=https://127.0.0.1:{network.port} HOSTD_CA={access['ca']} HOSTD_TOKEN={token}"
        laptop.run(f"cat sent | {variables} hostctl exec {workspace} -- cat | cat > back")
    assert network.has_struck
    assert Path("back").read_bytes() == data


def test_a_forward_outlives_its_command_and_ends_with_its_sandbox(laptop):
    box = laptop.run("hostctl sandbox create -o id").stdout.strip()
    line = f"""python -c "from hostd.cli.ports.lasting_forward import *; print(lasting_port('{box}', 80))" | head -1"""
    first, second = (
        int(laptop.run(f"exec 2> >(exec cat >/dev/null 2>&1); {line}").stdout) for _ in range(2)
    )
    assert first == second
    laptop.run(f"hostctl sandbox stop {box}")
    wait_for(
        "the forward ends",
        lambda: not os.listdir(laptop.home / ".cache/hostd/forwards"),
        deadline_s=120,
    )


def test_a_shell_gets_the_consoles_keys_and_size(laptop):
    with laptop.console("hostctl shell") as console:
        console.expect("root@")
        console.send("sh -c 'echo é$(stty size | tr \" \" x); exec sleep 3000'\r")
        console.expect("é40x200")
        console.sendintr()
        console.expect("root@")
        console.send("exit 7\r")
        assert status_of(console) == 7


def test_the_proxy_command_carries_ssh(laptop, workspace):
    line = re.search("ProxyCommand (.*)", config := laptop.run("hostctl ssh --config").stdout)[1]
    assert line == '"C:/users/Zoë Ng/.local/bin/hostctl.exe" ssh --stdio %n'
    # Windows' OpenSSH gives the line to CreateProcess, and so does this script for Debian's.
    Path("proxy.py").write_text(
        f"import subprocess, sys; subprocess.run({line!r}.replace('%n', sys.argv[1]))"
    )
    Path("config").write_text(config.replace(line, "python proxy.py %n"))
    assert laptop.run(f"echo hello | ssh -F config {workspace}.hostd cat").stdout == "hello\n"


def test_a_workspaces_tool_is_reached_through_the_laptop(laptop, workspace):
    Path("tool.sh").write_text(ECHO_TOOL)
    laptop.run(f"cat tool.sh | hostctl exec {workspace} -- sh")
    with laptop.console(f"hostctl -q -o id workspace open {workspace} > >(cat > link)") as console:
        wait_for(
            "the link is printed",
            lambda: os.path.exists("link") and os.path.getsize("link"),
            deadline_s=120,
        )
        visitor = Visitor(Path("link").read_text().strip()).enter()
        wait_for(
            "the tool runs",
            lambda: visitor.ask("POST", "/api/v1/tools/code").json["state"] == "ready",
            deadline_s=120,
        )
        assert visitor.ask("GET", "/code/x").json["path"] == "/x"
        console.sendintr()
        assert status_of(console) == 0
