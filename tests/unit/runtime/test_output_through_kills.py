"""A reader of a container's pipes is killed again and again while the container prints."""

from __future__ import annotations

import os
import random
import subprocess
import sys

import pytest

from hostd.clock import SystemClock
from hostd.runtime.logs.backlog import Backlogs
from hostd.runtime.logs.lines import Recorder

pytestmark = pytest.mark.slow

LINES, KILLS = 60_000, 8
WRITER = f"""
import os
text = "".join(f"line {{n}}\\n" for n in range({LINES})).encode()
for at in range(0, len(text), 4001):  # Most writes end in the middle of a line.
    os.write(1, text[at : at + 4001])
    os.write(2, b"%d\\n" % at)
"""
READER = """
import asyncio, os, signal, sys
from pathlib import Path
from hostd.clock import SystemClock
from hostd.runtime.logs.backlog import Backlogs
from hostd.runtime.logs.output import ContainerOutput

async def main(directory, lines_left):
    backlog = Backlogs(directory / "backlog", ["ct-1"]).open("ct-1")

    class Sink:
        def line(self, *line):
            nonlocal lines_left
            lines_left -= 1
            if lines_left == 0:
                os.kill(os.getpid(), signal.SIGKILL)
            backlog.add(*line)

    output = ContainerOutput(
        Sink(), clock=SystemClock(), bytes_max=2**30, directory=directory, is_adopted=True,
        logged_until_us=backlog.last_us,
    )
    output.begin()
    if lines_left < 0:
        await asyncio.to_thread(sys.stdin.read)
        output.close()
    await output.ended

asyncio.run(main(Path(sys.argv[1]), int(sys.argv[2])))
"""


def test_every_line_arrives_once_although_its_reader_is_killed(tmp_path):
    ends = []
    for name in ("stdout", "stderr"):
        os.mkfifo(tmp_path / name)
        ends.append(os.open(tmp_path / name, os.O_RDWR))
    reader = [sys.executable, "-c", READER, str(tmp_path)]
    draw = random.Random(1)
    with subprocess.Popen([sys.executable, "-c", WRITER], stdout=ends[0], stderr=ends[1]) as writer:
        for _ in range(KILLS):
            killed = subprocess.run([*reader, str(draw.randint(1, LINES // KILLS))], timeout=120)
            assert killed.returncode == -9
        with subprocess.Popen([*reader, "-1"], stdin=subprocess.PIPE) as last:
            assert writer.wait(120) == 0
    assert last.returncode == 0
    for fd in ends:
        os.close(fd)
    lines = list(Backlogs(tmp_path / "backlog", ["ct-1"]).open("ct-1").lines())
    printed = [each.text.decode() for each in lines if each.stream == "stdout"]
    assert printed == [f"line {n}" for n in range(LINES)]
    offsets = [int(each.text) for each in lines if each.stream == "stderr"]
    assert offsets == list(range(0, sum(len(each) + 1 for each in printed), 4001))


async def test_lines_go_on_when_no_checkpoint_file_can_be_made(tmp_path):
    got = []
    sink = type("Sink", (), {"line": lambda _, _stream, text, _at_us: got.append(text)})()
    recorder = Recorder(sink, clock=SystemClock(), bytes_max=1000)
    recorder.keep_in(tmp_path / "missing", "", logged_until_us=0)
    reading, writing = os.pipe()
    os.write(writing, b"one\ntw")
    recorder.streams["stdout"].read_from(reading)
    recorder.close()
    os.close(reading)
    os.close(writing)
    assert got == [b"one", b"tw"]
