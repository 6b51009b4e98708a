"""Programs get to save their work, wherever they run in a container and whatever ends them."""

import pytest

from tests.cluster.lab import wait_for
from tests.support.workspaces import created, workspace_lab

TRAIN = """
import pathlib, signal, sys, time
state = pathlib.Path(sys.argv[1])
def save(number, frame):
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # A second signal would spoil the checkpoint.
    time.sleep(0.3)
    print("saving", flush=True)  # This fails if the terminal or the connection is gone.
    state.write_text(signal.Signals(number).name)
    sys.exit(3)
for each in (signal.SIGINT, signal.SIGTERM, signal.SIGUSR1):
    signal.signal(each, save)
state.write_text("running")
print("ready", flush=True)
time.sleep(600)
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    # With such a grace period, a stop that waits for an idle shell exceeds the client's patience.
    with workspace_lab(tmp_path_factory, **{"runtime.stop_grace_s": 3600}) as made:
        yield made


@pytest.fixture(scope="module")
def dev(lab):
    with created(lab, lab.ada, "dev") as made:
        made.sh(f"cat > train.py <<'END'\n{TRAIN}\nEND")
        yield made


def test_a_stop_lets_programs_save_before_their_terminals_close(dev):
    host = "import pty; pty.spawn(['sh', '-c', 'python train.py nested; touch next'])"
    with (
        dev.terminal("sh", "-c", "echo up; exec bash --norc") as shell,
        dev.terminal("python", "-c", host) as nested,
    ):
        shell.expect("up")
        shell.type(b"hostctl gpu run python train.py borrowed &\n")
        shell.expect("ready")
        shell.type(b"python train.py typed\n")
        nested.expect("ready")
        dev.sh("until test -s typed; do sleep 0.1; done")
        dev.ask("stop")
    said = dev.sh("grep . borrowed nested typed; test ! -e next")
    assert said.split() == ["borrowed:SIGTERM", "nested:SIGTERM", "typed:SIGTERM"]


@pytest.mark.parametrize(
    ("name", "command", "seen"),
    [
        ("INT", "python train.py state", "3 SIGINT"),
        ("TERM", "sh -c 'python train.py state; true'", "143 SIGTERM"),
        pytest.param("USR1", "python train.py state", "3 SIGUSR1", marks=pytest.mark.long),
    ],
)
def test_gpu_run_passes_a_signal_on_once_and_past_unread_input(dev, name, command, seen):
    line = f"""rm -f log; yes | env --default-signal hostctl gpu run {command} > log 2>&1 &
        until grep -qs ready log; do sleep 0.1; done; kill -{name} $!; wait $!; echo $? $(cat state)"""
    assert dev.sh(line) == seen


@pytest.mark.long
def test_gpu_run_saves_when_its_client_is_killed_and_at_its_time_limit(dev):
    dev.sh("""hostctl gpu run python train.py left > left.log &
        until grep -qs ready left.log; do sleep 0.1; done; kill -9 $!""")
    wait_for("it has saved", lambda: dev.sh("cat left") == "SIGTERM")
    assert "time limit" in dev.run("hostctl gpu run --time 8s python train.py limit").stderr
    assert dev.sh("cat limit") == "SIGTERM"


@pytest.mark.long
def test_a_gpu_run_that_waits_keeps_its_workspace_running(lab):
    with (
        created(lab, lab.bob, "big", "--gpus", "2") as big,
        created(lab, lab.ada, "waits", "--idle-timeout", "5s") as waits,
        waits.terminal("hostctl", "gpu", "run", "echo", "my turn") as terminal,
    ):
        terminal.expect("1st in the queue")
        assert "bob's workspace" in waits.info()["gpu_waits"][0]
        with created(lab, lab.ada, "idle", "--idle-timeout", "8s") as idle:
            wait_for("a younger workspace stops", lambda: idle.info()["state"] == "stopped")
        big.ask("stop")
        terminal.expect("my turn")
