"""``examples/transcribe.py`` with the real model, a bad file, a bad deploy and a lost host."""

import subprocess
import sys
from contextlib import ExitStack, suppress

import psutil
import pytest

import hostd
from tests.cluster.guests import lab_with_guests
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for
from tests.daemon_process import ROOT
from tests.support.programs import leave_out

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long, pytest.mark.whole_image]

TORCH = "torch==2.13.0+cpu"
EXAMPLE = ROOT / "examples/transcribe.py"
DEADLINE_S = 800
SPOKEN = {"window": "Please close the window.", "morning": "The meeting is in the morning."}
SENTENCES = {f"{word}-{number}": text for word, text in SPOKEN.items() for number in range(4)}


@pytest.fixture(scope="module")
def lab():
    """Three hosts on the loopback, where they reach the package index and the model hub."""
    words = ["-m", "pip", "install", "--dry-run", "--no-deps", TORCH]
    if subprocess.run([sys.executable, *words], capture_output=True, check=False).returncode:
        leave_out(f"the package index lacks {TORCH}")
    with lab_with_guests("unused", members=3) as running:
        running.wait_for_voters()
        running.hostctl("host", "cordon", running.guests["unused"].id)
        yield running
        running.hostctl("-y", "app", "stop", "transcribe")


@pytest.fixture
def folder(lab, tmp_path):
    """Recordings that espeak-ng has made in a container, and one file that is none."""
    (folder := tmp_path / "recordings").mkdir()
    app = hostd.App("speaker", image=hostd.Image.debian_slim().apt_install("espeak-ng"))

    @app.function(serialized=True)
    def speak(text):
        return subprocess.check_output(["espeak-ng", "-s", "140", "--stdout", text])

    with app.run(client=lab.members[0].client()):
        for name, sentence in SENTENCES.items():
            (folder / f"{name}.wav").write_bytes(speak.remote(sentence))
    (folder / "broken.wav").write_text("This is no recording.")
    return folder


def lose_a_busy_host(lab):
    """Kill a follower that is transcribing, together with its containers, and return it."""
    followers = {host_id_of(each): each for each in lab.members[1:]}

    def busy():
        listed = lab.ask("GET", "/containers")["items"]
        return [e["host_id"] for e in listed if e["state"] == "busy" and e["host_id"] in followers]

    host = followers[wait_for("a follower transcribes", busy, deadline_s=DEADLINE_S)[0]]
    children = psutil.Process(host.process.pid).children(recursive=True)
    host.kill9()
    for each in children:
        with suppress(psutil.NoSuchProcess):
            each.kill()
    return host


@pytest.mark.timeout(3 * DEADLINE_S)  # The build, the first load and the rest each have a deadline.
def test_each_recording_gets_one_transcript_through_all_three_faults(lab, folder):
    home = lab.members[0]
    env = {**home.environ, "TRANSCRIBE_TORCH": TORCH}
    # All hosts share this machine's cores, and each container loads PyTorch.
    text = EXAMPLE.read_text().replace("max_containers=8", "max_containers=1")
    example, with_typo = (folder.parent / each / "transcribe.py" for each in ("good", "bad"))
    for path, module in ((example, "transformers"), (with_typo, "transformer")):
        path.parent.mkdir()
        path.write_text(text.replace("from transformers", f"from {module}"))

    def deploy(path):
        return home.hostctl("deploy", str(path), env=env, timeout_s=DEADLINE_S).returncode

    assert deploy(example) == 0
    lab.hostctl("host", "cordon", host_id_of(home))
    command = [sys.executable, example, folder]
    with ExitStack() as stack:
        run = subprocess.Popen(command, env=env, stdout=subprocess.PIPE, text=True)
        stack.enter_context(run)
        stack.callback(run.kill)
        assert any(line.startswith("follow it with") for line in run.stdout)
        assert deploy(with_typo) == 10
        assert home.hostctl("app", "rollback", "transcribe").returncode == 0
        stack.callback(lose_a_busy_host(lab).start)
        assert len(list(folder.glob("*.txt"))) < len(SENTENCES)
        shown = run.stdout.read().splitlines()
        assert run.wait(DEADLINE_S) == 1
    said = sorted(line.partition(":")[0] for line in shown)
    assert said == sorted(["broken.wav failed", *(f"{name}.wav" for name in SENTENCES)])
    for name in SENTENCES:
        assert name.partition("-")[0] in (folder / f"{name}.wav.txt").read_text().lower()
