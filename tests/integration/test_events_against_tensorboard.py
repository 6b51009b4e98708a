"""TensorBoard's own reader is the oracle for event files. It is installed with pip."""

import json
import subprocess
import sys

import pytest

from hostd.jobs.results import series
from hostd.jobs.results.step_runner import StepRunner
from tests.support.results import read, reader_of

pytestmark = pytest.mark.long
PROGRAM = """
import json, random, sys, numpy
from tensorboard.backend.event_processing.event_file_loader import EventFileLoader
from tensorboard.compat.proto.event_pb2 import Event
from tensorboard.compat.proto.summary_pb2 import Summary
from tensorboard.plugins.histogram.summary_v2 import histogram_pb
from tensorboard.plugins.scalar.summary_v2 import scalar_pb
from tensorboard.plugins.text.summary_v2 import text_pb
from tensorboard.summary.writer.record_writer import RecordWriter
from tensorboard.util.tensor_util import make_ndarray, make_tensor_proto

random.seed(1)
with open(sys.argv[1], "wb") as file:
    writer = RecordWriter(file)
    writer.write(Event(file_version="brain.Event:2").SerializeToString())
    for step in [*range(-1, 1_000), 2**40]:
        value = random.choice([0, 1, 1e-20, 1e20]) * random.gauss(0, 1)
        simple = Summary(value=[Summary.Value(tag=e, simple_value=value) for e in ("a/b", "größe")])
        double, packed = scalar_pb("double", 0), scalar_pb("packed", 0)
        double.value[0].tensor.CopyFrom(make_tensor_proto(numpy.float64(value)))
        packed.value[0].tensor.ClearField("float_val")
        packed.value[0].tensor.tensor_content = numpy.float32(value).tobytes()
        if step > 0:
            packed.value[0].ClearField("metadata")
        summaries = [simple, scalar_pb("tensor", value), double, packed]
        if step == 500:
            summaries += [text_pb("text", "x" * 300_000), histogram_pb("weights", [1.0, 2.0])]
        for each in summaries:
            writer.write(Event(wall_time=1, step=step, summary=each).SerializeToString())
found = {}
for event in EventFileLoader(sys.argv[1]).Load():
    for each in event.summary.value:
        if each.metadata.plugin_data.plugin_name == "scalars" or each.tag in found:
            found.setdefault(each.tag, []).append((event.step, make_ndarray(each.tensor).item()))
print(json.dumps(found))
"""


def test_all_scalars_are_those_that_tensorboard_reads(tmp_path, monkeypatch):
    packages, run = tmp_path / "packages", tmp_path / "run"
    run.mkdir()
    pip = [sys.executable, "-m", "pip", "install", "-q", "--no-compile", "--target", packages]
    subprocess.run([*pip, "tensorboard"], check=True, timeout=600)
    command = [sys.executable, "-c", PROGRAM, run / "events.out.tfevents.1"]
    expected = json.loads(subprocess.check_output(command, cwd=packages, timeout=600))
    assert sum(map(len, expected.values())) == 5_010
    monkeypatch.setattr(series, "BUCKETS_MAX", 2_000)
    # A process of the pool would not have that limit, and would thin the curves.
    monkeypatch.setattr(StepRunner, "run", lambda _, step, **__: step())
    assert read(reader_of(run)) == {name: list(map(tuple, e)) for name, e in expected.items()}
