"""A member follows "A day in the lab" as it is written, on a host with a simulated GPU."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.fakes.simulated_driver import SimulatedDriver
from tests.support.manual_examples import script_of
from tests.support.projects import add_wheel, write_files
from tests.unix_accounts import person

TRAIN = """
import argparse, json
import labutil  # Only the project's requirements provide it.

parser = argparse.ArgumentParser()
parser.add_argument("--data")
parser.add_argument("--lr", type=float, default=0.01)
parser.add_argument("--epochs", type=int, default=5)
options = parser.parse_args()
points = [[float(cell) for cell in line.split(",")] for line in open(options.data)]
radius = 0.0
for epoch in range(1, options.epochs + 1):
    for distance, is_inside in points:
        radius += options.lr * (is_inside - (distance < radius))
    right = sum((distance < radius) == is_inside for distance, is_inside in points)
    print(f"epoch {epoch} val_accuracy {right / len(points):.2f}")
with open("model.json", "w") as file:
    json.dump({"lr": options.lr, "radius": radius}, file)
"""
FILES = {
    "origin/circle/train.py": TRAIN,
    "origin/circle/requirements.txt": "labutil\n",
    "points.csv": "".join(f"{n / 10 + 0.05},{int(n < 7)}\n" for n in range(10)),
}
PUBLISH = """
git init -q origin/circle
git -C origin/circle add .
git -C origin/circle -c user.name=test -c user.email=test@lab.example commit -qm start
"""


@pytest.fixture
def daemon(tmp_path_factory):
    index = tmp_path_factory.mktemp("index")
    add_wheel(index, "labutil")
    process = DaemonProcess(shared_data_dir(), **{"api.listen": f"127.0.0.1:{free_port()}"})
    process.prefix = SimulatedDriver(tmp_path_factory.mktemp("gpu"), 1).prefix
    process.prefix += ["env", f"PIP_FIND_LINKS={index}"]
    with process:
        yield process


def test_a_member_gets_from_a_clone_to_the_best_run_of_a_sweep(daemon, tmp_path):
    write_files(tmp_path, FILES)
    script = script_of("use/a-day-in-the-lab")
    script = script.replace("https://git.lab.example/circle.git", "origin/circle")
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    with person(daemon, "ada") as member:
        done = subprocess.run(
            ["sh", "-ec", PUBLISH + script],
            cwd=tmp_path,
            env={**daemon.environ, **member.env, "HOME": str(tmp_path), "PATH": path},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=800,
        )
    assert done.returncode == 0, done.stdout + done.stderr
    ranking = re.findall(r"(?m)^(rates_\d) +([\d.]+) ", done.stdout)
    assert ranking == [("rates_1", "0.1"), ("rates_2", "0.01"), ("rates_0", "0.001")]
    assert json.loads((tmp_path / "best/model.json").read_text())["lr"] == 0.1
