"""The readers of results against plain models, and on arbitrary input."""

import json
import subprocess
import tempfile
from pathlib import Path
from random import Random

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from hostd.jobs.results.series import BUCKETS_MAX, SeriesSet
from hostd.jobs.sweeps import program_of_task
from hostd.model.jobs import JobProgram, Sweep
from hostd.sdk.submission.job_sweep import sweep_of, texts_of
from tests.support.results import event, printed, read, reader_of, record

VALUES = st.lists(st.floats(allow_nan=False, allow_infinity=False, width=32), min_size=1)
TEXTS = st.text(st.sampled_from("a1 ,\"'$`\\;*(){}[]\n=é"), max_size=8)
WRITERS = {
    "tfevents": lambda n, value: event("loss", n, value),
    "m.csv": lambda n, value: (b"" if n else b"step,loss\r\n") + f"{n},{value}\r\n".encode(),
    "m.jsonl": lambda n, value: json.dumps({"step": n, "loss": value}).encode() + b"\n",
    "m.log": lambda n, value: f"step {n} loss {value}\n".encode(),
}
WORDS = ["step", "epoch", "loss", "val", "nan", "1e999", "0.5", "7", "9" * 400, "²", r"\ud800"]
SOUP = st.lists(st.sampled_from([*WORDS, *' ,;:=/|%[]{}()"\r\n\0', '{"', '": '])).map("".join)


@given(st.integers(1, 3_000), st.integers())
def test_thinning_keeps_the_ends_and_the_extremes(count, seed):
    random = Random(seed)
    points = [(step, random.random()) for step in range(count)]
    found = SeriesSet()
    for point in points:
        found.add("loss", "step", *point)
    kept = [each[1:] for each in found.by_name["loss"].points()]
    by_value = sorted(points, key=lambda each: each[1])
    assert {points[0], points[-1], by_value[0], by_value[-1]} <= set(kept) <= set(points)
    assert kept == sorted(kept)
    assert len(kept) <= 2 * BUCKETS_MAX + 2


@given(st.sampled_from(sorted(WRITERS)), VALUES, st.lists(st.integers(1, 60), max_size=8))
def test_a_file_gives_its_points_however_its_writes_are_cut(name, values, sizes):
    points = list(enumerate(values))
    data = b"".join(WRITERS[name](*each) for each in points)
    with tempfile.TemporaryDirectory() as top, Path(top, name).open("wb", buffering=0) as file:
        reading = reader_of(Path(top))
        for size in [*sizes, len(data)]:
            file.write(data[file.tell() :][:size])
            found = read(reading).get("loss", [])
            assert found == points[: len(found)]
    assert found == points


@given(st.one_of(st.binary(), st.binary().map(record), SOUP.map(str.encode)))
def test_rubbish_in_files_leaves_the_others_readable(data):
    with tempfile.TemporaryDirectory() as top:
        for name in (*WRITERS, "results.json"):
            Path(top, name).write_bytes(data)
        Path(top, "headed.csv").write_bytes(b"step,loss\n" + data)
        Path(top, "good.csv").write_text("step,psnr\n1,20\n")
        reading = reader_of(Path(top))
        assert read(reading, is_complete=True)["psnr"] == [(1, 20)]
        assert msgspec.msgpack.encode((reading.state, reading.results))


@given(st.lists(st.one_of(SOUP, st.text())))
def test_rubbish_in_a_log_leaves_later_lines_readable(lines):
    assert printed(*lines, "step 1 psnr 20.5")["psnr"] == [(1, 20.5)]


@given(st.lists(TEXTS, min_size=1, max_size=4))
def test_the_values_of_the_sdk_arrive_as_they_are(values):
    assert sweep_of(texts_of({"x": values}))["rows"] == [[each] for each in values]


@given(TEXTS)
def test_no_shell_reads_a_value(value):
    command = ("sh", "-c", """printf '%s|' {x} "a {x}" 'b {x}' "$1" {y}""", "sh", "{x}")
    task = program_of_task(JobProgram(command=command, each=Sweep(names=["x"], rows=[[value]])), 0)
    said = subprocess.check_output(task.command, env=task.env, text=True)
    assert said == f"{value}|a {value}|b {value}|{value}|{{y}}|"
