"""``examples/transcribe.py`` with the real model, a bad file and a bad deploy."""

import subprocess
import sys

import pytest

import hostd
from tests.daemon_process import ROOT, DaemonProcess, shared_data_dir
from tests.support.programs import leave_out

pytestmark = pytest.mark.long

TORCH = "torch==2.13.0+cpu"
EXAMPLE = ROOT / "examples/transcribe.py"
DEADLINE_S = 800
SENTENCES = {"window": "Please close the window.", "morning": "The meeting is in the morning."}


@pytest.fixture(scope="module")
def daemon():
    words = ["-m", "pip", "install", "--dry-run", "--no-deps", TORCH]
    if subprocess.run([sys.executable, *words], capture_output=True, check=False).returncode:
        leave_out(f"the package index lacks {TORCH}")
    with DaemonProcess(shared_data_dir()) as running:
        yield running
        running.hostctl("-y", "app", "stop", "transcribe")


@pytest.fixture
def folder(daemon, tmp_path):
    """Recordings that espeak-ng has made in a container, and one file that is none."""
    (folder := tmp_path / "recordings").mkdir()
    app = hostd.App("speaker", image=hostd.Image.debian_slim().apt_install("espeak-ng"))

    @app.function(serialized=True)
    def speak(text):
        return subprocess.check_output(["espeak-ng", "-s", "140", "--stdout", text])

    with app.run(client=daemon.client()):
        for name, sentence in SENTENCES.items():
            (folder / f"{name}.wav").write_bytes(speak.remote(sentence))
    (folder / "broken.wav").write_text("This is no recording.")
    return folder


def test_each_recording_gets_one_transcript_through_a_bad_file_and_a_bad_deploy(daemon, folder):
    env = {**daemon.environ, "TRANSCRIBE_TORCH": TORCH}
    with_typo = folder.parent / "transcribe.py"
    with_typo.write_text(EXAMPLE.read_text().replace("from transformers", "from transformer"))
    command = [sys.executable, EXAMPLE, folder]
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, text=True) as run:
        try:
            assert any(line.startswith("follow it with") for line in run.stdout)
            for version in (with_typo, EXAMPLE):
                daemon.hostctl("deploy", str(version), env=env, timeout_s=DEADLINE_S)
            shown = run.stdout.read().splitlines()
            assert run.wait(DEADLINE_S) == 1
        finally:
            run.kill()
    said = sorted(line.partition(":")[0] for line in shown)
    assert said == ["broken.wav failed", "morning.wav", "window.wav"]
    for name in SENTENCES:
        assert name in (folder / f"{name}.wav.txt").read_text().lower()
