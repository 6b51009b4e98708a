"""What the trainings share: their length, their pace, and how they hand in their weights."""

import json
import os
import time
from pathlib import Path

STEPS, SAVE_EVERY = 240, 4
OUT = Path(os.environ.get("OUT", "out"))


def note_start(step):
    """Note it outside the job, because a power cut takes the last lines of a log too."""
    if os.environ["NODE_RANK"] == "0":
        with open(f"/s/{os.environ['HOSTD_JOB_ID']}-starts", "a") as file:
            print(step, file=file)


def pause():
    """Leave the test time for its faults, until it has had them all."""
    if not os.path.exists(f"/s/{os.environ['HOSTD_JOB_NAME']}-may-end"):
        time.sleep(0.5)


def write_weights(tensors):
    with open("weights.json", "w") as file:
        json.dump([number for each in tensors for number in each.flatten().tolist()], file)
