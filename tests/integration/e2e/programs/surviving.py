"""Functions of every kind that wait for the file /gate/open, and tell who they are."""

import asyncio
import os
import time
from pathlib import Path

import hostd

app = hostd.App("surviving")
gate = {"/gate": hostd.HostDirectory(os.environ.get("GATE_DIRECTORY", "/nowhere"))}
volume = hostd.Volume.from_name("surviving", create_if_missing=True)
ME = os.environ.get("HOSTD_CONTAINER_ID", "")


def tell(what: str) -> None:
    with open("/gate/begun", "a") as file:
        file.write(f"{what}\n")


def wait_for(name: str) -> None:
    while not os.path.exists(f"/gate/{name}"):
        time.sleep(0.02)


@app.function(volumes={**gate, "/data": volume}, timeout=600)
def checkpoint() -> str:
    """Change the volume before, while and after the daemon is away."""
    for name in ("replaced", "deleted"):
        Path("/data", name).write_text("mine")
    volume.commit()
    tell("checkpoint")
    wait_for("away")
    Path("/data/deleted").unlink()
    Path("/data/meanwhile").write_text("mine")
    tell("meanwhile")
    volume.commit()
    wait_for("open")
    volume.reload()
    Path("/data/last").write_text("mine")
    return Path("/data/replaced").read_text()


@app.function(volumes={**gate, "/data": volume}, timeout=600)
def die() -> None:
    """End with the container while the daemon is away."""
    if not os.path.exists("/gate/away"):
        tell("die")
        wait_for("away")
        Path("/data/will").write_text("mine")
        tell("dying")
        os._exit(1)


@app.function(volumes=gate, timeout=600)
@hostd.batched(max_batch_size=2, wait_ms=60_000)
def double(numbers: list[int]) -> list[int]:
    tell("batch")
    wait_for("open")
    return [2 * number for number in numbers]


@app.function(timeout=600, max_containers=1, scaledown_window=600)
def stream(count: int):
    for _ in range(count):
        yield ME
        time.sleep(0.02)


@app.cls(volumes=gate, timeout=600, max_containers=1)
@hostd.concurrent(max_inputs=4)
class Model:
    @hostd.method()
    def in_thread(self) -> str:
        tell("thread")
        wait_for("open")
        return ME

    @hostd.method()
    async def in_task(self) -> str:
        tell("task")
        await asyncio.to_thread(wait_for, "open")
        return ME

    @hostd.wsgi_app(label="model", requires_proxy_auth=False)
    def web(self):
        def answer(environ, start_response):
            start_response("200 OK", [])
            return [ME.encode()]

        return answer
