"""Calls that run until they are killed, as processes that a test can find by their marker."""

import subprocess

import hostd

app = hostd.App("lasting")
WAITS = "trap 'exit 0' USR1; echo waiting; while sleep 0.5; do :; done"


def _wait(marker: str) -> str:
    process = subprocess.Popen(["sh", "-c", WAITS, marker])
    try:
        process.wait()
    finally:
        process.kill()
    return marker


@app.function(timeout=3_600)
def wait(marker: str) -> str:
    return _wait(marker)


@app.function(timeout=3_600, nonpreemptible=True, single_use_containers=True)
def wait_alone(marker: str) -> str:
    return _wait(marker)


@app.function(timeout=3_600)
def run(script):
    subprocess.run(["sh", "-c", script], check=True)
