"""Transcribe a folder of recordings with Whisper: a backlog that survives failures.

    mkdir recordings && espeak-ng -w recordings/hello.wav "The meeting starts at nine."
    python examples/transcribe.py recordings

The program deploys its app, puts the recordings into a volume, and spawns one input for each.
Spawned inputs are stored in the cluster, so they outlast a lost host or a deploy with a typo.
Each transcript is written next to its recording. A file that cannot be read is reported, and the
others go on. A second run takes only the recordings that have no transcript yet.
"""

import os
import sys
import uuid
from pathlib import Path

import hostd

SUFFIXES = (".wav", ".flac", ".mp3", ".ogg")
SAMPLE_RATE = 16_000
# With a mirror that has it, TRANSCRIBE_TORCH=torch==2.13.0+cpu saves the download of CUDA.
TORCH = os.environ.get("TRANSCRIBE_TORCH", "torch")

image = hostd.Image.debian_slim().pip_install(TORCH, "transformers", "soundfile", "soxr")
app = hostd.App("transcribe", image=image)
recordings = hostd.Volume.from_name("recordings", create_if_missing=True)


@app.cls(volumes={"/recordings": recordings}, cpu=1, max_containers=8, timeout=1800)
class Whisper:
    """A small speech model, which is fast enough without a GPU."""

    @hostd.enter()
    def load(self) -> None:
        """Load the model once for each container. The lab downloads it only once."""
        from transformers import pipeline

        self.recognize = pipeline("automatic-speech-recognition", model="openai/whisper-tiny")

    @hostd.method()
    def transcribe(self, path: str) -> str:
        """Return what is said in one recording of the volume."""
        import soundfile
        import soxr

        samples, rate = soundfile.read(f"/recordings/{path}", dtype="float32", always_2d=True)
        mono = soxr.resample(samples.mean(axis=1), rate, SAMPLE_RATE)
        # Whisper needs timestamps to go on beyond its first 30 seconds.
        return str(self.recognize(mono, return_timestamps=True)["text"]).strip()


def transcript_of(recording: Path) -> Path:
    """Return where a recording's transcript is kept."""
    return recording.with_name(f"{recording.name}.txt")


def main(folder: Path) -> int:
    """Transcribe what has no transcript yet, and return how many files have failed."""
    found = sorted(each for each in folder.rglob("*") if each.suffix.lower() in SUFFIXES)
    missing = [each for each in found if not transcript_of(each).exists()]
    print(f"{len(missing)} of {len(found)} recordings have no transcript", flush=True)
    if not missing:
        return 0
    with hostd.enable_output():
        app.deploy()
    # Each run has its own directory, so that two people's files of one name do not meet.
    directory = uuid.uuid4().hex
    paths = [f"{directory}/{each.relative_to(folder).as_posix()}" for each in missing]
    with recordings.batch_upload() as batch:
        for recording, path in zip(missing, paths):
            batch.put_file(recording, path)
    call = hostd.Cls.from_name("transcribe", "Whisper")().transcribe.spawn_map(paths)
    print(f"follow it with: hostctl logs -f {call.object_id}", flush=True)
    failed = 0
    for index, recording in enumerate(missing):
        try:
            text = call.get(index=index)
        except (RuntimeError, hostd.exception.RemoteError) as error:  # It could not be read.
            failed += 1
            print(f"{recording.name} failed: {str(error).splitlines()[0]}", flush=True)
        else:
            transcript_of(recording).write_text(f"{text}\n", encoding="utf-8")
            print(f"{recording.name}: {text}", flush=True)
    recordings.remove_file(directory, recursive=True)
    return failed


if __name__ == "__main__":
    if len(sys.argv) != 2 or not Path(sys.argv[1]).is_dir():
        sys.exit("usage: python transcribe.py FOLDER")
    sys.exit(1 if main(Path(sys.argv[1])) else 0)
