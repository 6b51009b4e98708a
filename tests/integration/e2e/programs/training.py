"""Work that takes its time, and would notice if it was begun again."""

import os
import time

import hostd

app = hostd.App("training")
runs = []


@app.function(timeout=600)
def train(seconds: float) -> dict:
    """Print a step every now and then."""
    runs.append(seconds)
    end = time.monotonic() + seconds
    step = 0
    while time.monotonic() < end and not os.path.exists("/enough"):
        print("step", step, flush=True)
        step += 1
        time.sleep(0.02)
        if os.path.exists("/pause"):
            print("paused", flush=True)
            while os.path.exists("/pause") and time.monotonic() < end:
                time.sleep(0.02)
    return {"steps": step, "runs": len(runs), "container": os.environ["HOSTD_CONTAINER_ID"]}


@app.function(timeout=600)
def tune(seconds: float) -> dict:
    """Let another container train, and wait for it."""
    runs.append(seconds)
    found = train.remote(seconds)
    return {**found, "callers": len(runs)}


@app.local_entrypoint()
def main(seconds: float) -> None:
    """Train once."""
    print("result", tune.remote(seconds))
