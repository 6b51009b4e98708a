"""Ordinary shell lines give the same output and status in every container as under docker exec."""

import os
import shlex

import pytest

import hostd
from tests.newer_gvisor import newer_gvisor
from tests.support import shell_corpus
from tests.support.docker_builder import docker_engine
from tests.support.shell_corpus import LINES, answers_in, command, script
from tests.support.workspaces import created, workspace_lab

SANDBOXES = {"sandbox", "gvisor"}
OTHERS = {"job", "function", "shell", "workspace"}
MEANT_DIFFERENCES = {
    "device-node": (SANDBOXES | OTHERS, "No container has CAP_MKNOD."),
    "raw-socket": (SANDBOXES | OTHERS, "With CAP_NET_RAW it could forge a neighbour's packets."),
    "setuid-program": (SANDBOXES | OTHERS, "No program of an image can gain rights."),
    "core-dumps": (SANDBOXES | OTHERS, "The host's handler would read and keep the dumps."),
    "chroot": (OTHERS, "Their root is the host's uid 0, so it gets fewer capabilities."),
    "drop-a-capability": (OTHERS, "They lack CAP_SETPCAP for the same reason."),
    "add-to-resolver": (OTHERS, "They run for long, so the file follows the host's name servers."),
    "no-blocked-signals": (
        {"job", "function"},
        "Their init, catatonit, blocks the signals with which a terminal stops a program.",
    ),
    "home": ({"workspace"}, "Root's home is that of the workspace's owner."),
    "add-to-hosts": ({"workspace"}, "Its root is kept, and its address changes with each start."),
    "hostname-file": ({"workspace"}, "Its root is kept, so the file stays the image's."),
    "extended-attribute": ({"gvisor"}, "gVisor passes no attributes to the host's files."),
    "sparse-file": ({"gvisor"}, "gVisor computes the blocks of a file from its size."),
    "loopback-device": ({"gvisor"}, "gVisor's /sys lists no network devices."),
    "new-uuid": ({"gvisor"}, "gVisor's /proc lacks the file."),
    "nice-below-zero": ({"gvisor"}, "gVisor accepts any priority, and ignores it."),
    "no-controlling-terminal": ({"gvisor"}, "gVisor gives another error number."),
}
"""For a line: the kinds of containers in which it differs from Docker, and why.

``gpu run`` has no entries, because it must give what the workspace gives without it.
"""
TIMEOUT_S = 900
FUNCTION = """
import subprocess
import hostd

app = hostd.App("corpus")

@app.function(timeout={timeout_s})
def lines():
    subprocess.run(["bash", "-c", {script!r}], check=True)
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{newer_gvisor()}:{os.environ['PATH']}")
        with workspace_lab(tmp_path_factory) as made:
            yield made


@pytest.fixture(scope="module")
def workspace(lab):
    with created(lab, lab.ada, "corpus") as made:
        yield made


@pytest.fixture(scope="module")
def without_gpu_run(workspace):
    return in_workspace(workspace, "bash", "-c", script())


def framed_by(run, *words):
    done = run(*words, timeout_s=TIMEOUT_S, input="")
    assert done.returncode == 0, done.stderr[-2_000:]
    return answers_in(done.stdout, done.stderr)


def in_sandbox(box, words):
    process = box.exec(*words, timeout=TIMEOUT_S)
    process.stdin.write_eof()
    process.stdin.drain()
    stdout, stderr = process.stdout.read(), process.stderr.read()
    return [process.wait(), stdout, stderr]


def new_sandbox(lab, isolation):
    return hostd.Sandbox.create(isolation=isolation, timeout=TIMEOUT_S, client=lab.host.client())


def in_workspace(workspace, *words):
    container = workspace.ask("start")["container_id"]
    return framed_by(workspace.who.run, "exec", container, "--", *words)


def check(kind, answers, names=LINES):
    expected = shell_corpus.recorded()
    assert list(answers) == list(names)
    different = {name for name in names if answers[name] != expected[name]}
    meant = {name for name in names if kind in MEANT_DIFFERENCES.get(name, [()])[0]}
    surprises = [f"{name}: {answers[name]}, Docker: {expected[name]}" for name in different ^ meant]
    assert not surprises, "\n".join(sorted(surprises))


@pytest.mark.long
def test_the_recorded_answers_are_dockers(lab, tmp_path):
    archive = tmp_path / "image.tar"
    exported = lab.host.hostctl("image", "export", lab.image, str(archive), timeout_s=TIMEOUT_S)
    assert exported.returncode == 0, exported.stderr
    with docker_engine() as docker:
        image = docker("load", "--quiet", "--input", archive).stdout.split()[-1]
        archive.unlink()
        # The engine has no bridge, which would give the container's name an address.
        network = ("--network=none", "--hostname=box", "--add-host=box:127.0.1.1")
        started = docker("run", "--detach", "--name=box", *network, image, "sleep", "infinity")
        assert started.returncode == 0, started.stderr
        found = {name: docker("exec", "box", *command(name)) for name in LINES}
    answers = {name: [each.returncode, each.stdout, each.stderr] for name, each in found.items()}
    shell_corpus.record(answers, new := tmp_path / "answers.json")
    assert answers == shell_corpus.recorded(), f"after a change of the lines, copy {new}"


def test_a_job(lab):
    words = ("submit", "--no-files", "--wait", "--image", lab.image, "--", "bash", "-c", script())
    check("job", framed_by(lab.host.hostctl, *words))


def test_a_function(lab, program):
    path = program(FUNCTION.format(script=script(), timeout_s=TIMEOUT_S))
    check("function", framed_by(lab.host.hostctl, "run", f"{path}::lines"))


def test_a_shell(lab):
    line = shlex.join(["exec", "bash", "-c", script()])
    check("shell", framed_by(lab.host.hostctl, "shell", lab.image, "-c", line))


def test_a_sandbox(lab):
    with new_sandbox(lab, "runc") as box:
        check("sandbox", {name: in_sandbox(box, command(name)) for name in LINES})


# gVisor needs several times as long to start a program.
@pytest.mark.parametrize("step", [5, pytest.param(1, marks=pytest.mark.long)])
def test_a_sandbox_with_gvisor(lab, step):
    names = list(LINES)[1::step] if step > 1 else LINES
    with new_sandbox(lab, "gvisor") as box:
        _, stdout, stderr = in_sandbox(box, ["bash", "-c", script(names=names)])
    check("gvisor", answers_in(stdout, stderr), names)


def test_a_workspace(without_gpu_run):
    check("workspace", without_gpu_run)


def test_all_lines_in_one_gpu_run(workspace, without_gpu_run):
    words = ("hostctl", "gpu", "run", "bash", "-c", script())
    assert in_workspace(workspace, *words) == without_gpu_run


@pytest.mark.long
def test_a_gpu_run_for_each_line(workspace, without_gpu_run):
    assert in_workspace(workspace, "bash", "-c", script("hostctl gpu run")) == without_gpu_run
