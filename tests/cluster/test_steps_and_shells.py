"""Build steps, shells and sandboxes wait in one queue and run on any host.

The first host leads and has no GPU. The second has two, of which there are the driver's files only.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import psutil
import pytest

import hostd
from hostd.cli.terminal import BINARY, TEXT
from hostd.errors import ImageBuildError
from tests.base_image import copy_base_image
from tests.cluster.lab import Lab, wait_for
from tests.fakes.nvidia_host import with_driver

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.takes_turns]

WHERE = "cat /proc/self/mountinfo"
"""Shows the run directory of the container's host."""
GPUS = "echo /dev/nvidia[0-9]"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    made = Lab(2)
    second = made.hosts[1]
    copy_base_image(second.data_dir)  # Fetching it takes longer than the tests.
    plain = second.prefix
    second.prefix = [*plain, *with_driver(tmp_path_factory.mktemp("driver"), ["NVIDIA L4"] * 2)]
    with made:
        second.prefix = plain  # The driver is there already.
        made.join_all()
        wait_for("the GPUs", lambda: len(listed(made.hosts[0], "gpus")) == 2)
        yield made


@pytest.fixture(autouse=True)
def _talks_to_first_host(lab, monkeypatch):
    monkeypatch.setenv("HOSTD_SOCKET", str(lab.hosts[0].socket))


def listed(host, what):
    return host.client().request("GET", f"/api/v1/{what}")["items"]


@contextmanager
def cordoned(host):
    host_id = host.client().request("GET", "/api/v1/status")["host_id"]
    assert host.hostctl("host", "cordon", host_id).returncode == 0
    yield
    assert host.hostctl("host", "uncordon", host_id).returncode == 0


@contextmanager
def following(host, output, *args, stdin=subprocess.DEVNULL):
    """hostctl, writing to a file."""
    with output.open("w") as file:
        command = [sys.executable, "-m", "hostd.cli", *args]
        process = subprocess.Popen(command, env=host.environ, stdin=stdin, stdout=file, stderr=file)
    with process:
        try:
            yield process
        finally:
            process.kill()


def context(directory, steps):
    directory.mkdir(exist_ok=True)
    (directory / "Dockerfile").write_text(f"FROM debian_slim\n{steps}\n")
    return str(directory)


def sleepers(seconds):
    found = psutil.process_iter(["cmdline"])
    return [each for each in found if each.info["cmdline"] == ["sleep", seconds]]


@pytest.mark.long
def test_a_step_with_gpus_runs_where_they_are_with_its_secrets_and_volumes(lab):
    volume = hostd.Volume.from_name("weights", create_if_missing=True)
    image = hostd.Image.debian_slim().run_commands(
        f"{GPUS} > /seen; head -c 300000 /dev/zero > /large; ln /large /link; echo $KEY > /v/key",
        gpu="L4:2",
        secrets=[hostd.Secret.from_dict({"KEY": "opened"})],
        volumes={"/v": volume},
    )
    after = "cat /seen; stat -c '%s %h' /large; ls /usr/lib/*/libcuda* /v"
    sandbox = hostd.Sandbox.create("sh", "-c", after, image=image, isolation="runc")
    assert sandbox.stdout.read() == "/dev/nvidia0 /dev/nvidia1\n300000 2\n"
    assert b"".join(volume.read_file("key")) == b"opened\n"

    # Its last lines are longer than a frame between hosts.
    fails = "python3 -c \"print(('x' * 9000 + chr(10)) * 20 + 'the reason')\"; exit 3"
    with pytest.raises(ImageBuildError, match="status 3: the reason") as raised:
        hostd.Sandbox.create(image=image.run_commands(fails, gpu="any"))
    assert raised.value.fields["exit_code"] == 3


def test_a_cordoned_leader_leaves_steps_and_shells_to_another_host(lab, tmp_path):
    leader, other = lab.hosts
    steps = (
        "RUN --mount=type=bind,target=/in --mount=type=secret,id=key"
        f" cat /in/note /run/secrets/key > /made; wc -c < /in/large >> /made; {WHERE}\n"
        f"RUN --mount=type=ssh {WHERE} > /with-agent"
    )
    place = context(tmp_path / "context", steps)
    (tmp_path / "context/note").write_text("bound\n")
    (tmp_path / "context/large").write_bytes(os.urandom(100_000))
    (tmp_path / "key").write_text("secret\n")
    with cordoned(leader):
        secret = f"id=key,src={tmp_path / 'key'}"
        built = leader.hostctl("build", "--name", "far", "--secret", secret, place)
        assert built.returncode == 0, built.stderr
        assert other.run_dir.name in built.stderr
        script = f"cat /made -; grep -qc {leader.run_dir.name} /with-agent && {WHERE} >&2; exit 7"
        shell = leader.hostctl("shell", "far", "-c", script, input="typed\n")
    assert (shell.returncode, shell.stdout) == (7, "bound\nsecret\n100000\ntyped\n"), shell.stderr
    assert other.run_dir.name in shell.stderr


FORKED = """
import glob, os, hostd
app = hostd.App("forked")
LOADED_IN = os.uname().nodename
@app.function(gpu="L4", enable_memory_snapshot=True, single_use_containers=True)
def f():
    print("in a copy" if LOADED_IN != os.uname().nodename else "ordinary")
    return LOADED_IN, len(glob.glob("/dev/nvidia[0-9]"))
@app.local_entrypoint()
def main():
    print("answers", len({f.remote(), f.remote()}), "gpus", f.remote()[1])
"""


@pytest.mark.long
def test_containers_are_forked_from_a_template_on_the_host_with_their_gpus(lab, tmp_path):
    (tmp_path / "forked.py").write_text(FORKED)
    done = lab.hosts[0].hostctl("run", str(tmp_path / "forked.py"))
    assert "answers 1 gpus 1" in done.stdout, done.stderr
    assert (done.stdout + done.stderr).count("in a copy") == 3


@pytest.mark.long
def test_a_shell_waits_for_the_gpus_of_its_function_and_says_why(lab, tmp_path):
    program, output = tmp_path / "train.py", tmp_path / "output"
    program.write_text(
        "import hostd\napp = hostd.App('train')\n@app.function(gpu='L4:2')\ndef f(): ...\n"
    )
    holder = hostd.Sandbox.create(gpu="L4", name="holder")
    with following(lab.hosts[1], output, "shell", f"{program}::f", "-c", GPUS) as shell:
        wait_for("the reason", lambda: "1st in the queue" in output.read_text())
        assert "GPU" in output.read_text()
        assert (
            lab.hosts[0].hostctl("shell", f"{program}::f", "--gpu=none", "-c", ":").returncode == 0
        )
        assert shell.poll() is None
        holder.terminate()
        assert shell.wait(120) == 0
    assert output.read_text().endswith("/dev/nvidia0 /dev/nvidia1\n")


@pytest.mark.long
def test_a_terminal_on_another_host_is_resized_and_its_wait_ends_with_control_c(lab):
    def shell(script):
        socket = lab.hosts[0].client().websocket("/api/v1/shell")
        request = {"image_id": image, "args": ["sh", "-c", script], "gpu": ["L4:2"], "tty": True}
        socket.send([json.dumps(request).encode()], kind=TEXT)
        return closing(socket)

    def read(socket, end):
        seen = b""
        while end not in seen:
            kind, data = socket.receive() or (None, b"")
            seen += bytes(data) if kind in (TEXT, BINARY) else b""
            assert kind != TEXT or end in seen, seen
        return seen

    hostd.Sandbox.create("true", isolation="runc").wait()
    image = listed(lab.hosts[0], "images")[0]["id"]
    with shell("echo begun; read line; stty size") as first:
        read(first, b"begun")
        with shell("true") as second:
            assert read(second, b"\r\n").startswith(b"\2hostd: 1st in the queue")
            second.send([b"\0\3"])
            read(second, b'{"exit_code":130}')
        assert listed(lab.hosts[0], "waiting") == []
        first.send([b'{"resize":[31,99]}'], kind=TEXT)
        first.send([b"\0\n"])
        assert b"31 99" in read(first, b'{"exit_code":0}')


@pytest.mark.long
def test_a_step_waits_for_gpus_and_says_why_while_other_builds_go_on(lab, tmp_path):
    leader = lab.hosts[0]

    def build(number):
        step = {"op": "run", "command": f"echo {number}", "gpu": ["L4:1"]}
        recipe = {"steps": [{"op": "from", "image": "debian_slim"}, step]}
        for event in leader.client().lines("POST", "/api/v1/builds", {"recipe": recipe}):
            events[number].append(event)

    events = [[], []]  # As many as build.parallel allows.
    with ThreadPoolExecutor(2) as pool, hostd.Sandbox.create(gpu="L4:2"):
        builds = [pool.submit(build, number) for number in range(2)]
        wait_for("both reasons", lambda: all("in the queue" in str(each) for each in events))
        assert leader.hostctl("build", context(tmp_path, "RUN echo between")).returncode == 0
        assert not any(each.done() for each in builds)
    assert [each[-1]["kind"] for each in events] == ["done", "done"]


@pytest.mark.long
@pytest.mark.parametrize("kind", ["build", "shell"])
def test_a_container_on_another_host_ends_when_its_client_goes(lab, tmp_path, kind):
    seconds = f"9{os.getpid()}{ord(kind[0])}"
    arguments = {
        "build": [context(tmp_path / "context", f"RUN sleep {seconds}")],
        "shell": ["-c", f"sleep {seconds}"],
    }
    with cordoned(lab.hosts[0]):
        with following(lab.hosts[0], tmp_path / "output", kind, *arguments[kind]):
            (sleeper,) = wait_for("it runs", lambda: sleepers(seconds))
            assert lab.hosts[1].process.pid in [each.pid for each in sleeper.parents()]
        wait_for("it has ended", lambda: not sleepers(seconds))


@pytest.mark.long
def test_a_step_begins_again_and_a_shell_is_resumed_when_their_daemon_is_killed(lab, tmp_path):
    """Last: the host comes back without its GPUs."""
    leader, other = lab.hosts
    # The fake driver has a mount namespace of its own, whose mounts the next daemon would not see.
    other.stop()
    other.start()
    wait_for("the cluster", lambda: lab.is_whole(leader) and lab.is_whole(other))
    seconds = f"8{os.getpid()}"
    step = f"RUN if {WHERE} | grep -q {other.run_dir.name}; then sleep {seconds}; fi"
    script = f"echo begun; sleep {seconds}1; exit 7"
    with (
        cordoned(leader),
        following(leader, tmp_path / "build", "build", context(tmp_path / "c", step)) as build,
        following(leader, tmp_path / "shell", "shell", "-c", script) as shell,
    ):
        wait_for("the step's process", lambda: sleepers(seconds))
        (before,) = wait_for("the shell's process", lambda: sleepers(f"{seconds}1"))
        # The process runs a moment before its client has the key with which it can resume.
        wait_for("the shell's output", lambda: "begun" in (tmp_path / "shell").read_text())
        other.kill9()
        assert build.wait(120) == 0, (tmp_path / "build").read_text()
        wait_for(
            "the shell's notice", lambda: "connecting again" in (tmp_path / "shell").read_text()
        )
        assert shell.poll() is None
        other.start()
        wait_for(
            "the shell's return", lambda: "the shell goes on" in (tmp_path / "shell").read_text()
        )
        assert sleepers(seconds) == []
        (after,) = sleepers(f"{seconds}1")
        assert after.pid == before.pid
        after.terminate()
        assert shell.wait(120) == 7
    assert "the step begins again" in (tmp_path / "build").read_text()
    assert "unexpected" not in (tmp_path / "shell").read_text()
