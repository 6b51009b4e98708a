"""Functions whose containers are forked from a template."""

import asyncio
import os
from pathlib import Path

import hostd
from hostd.sdk.client import Client

app = hostd.App("forking")
weights = hostd.Volume.from_name("forking-weights", create_if_missing=True)
notes = hostd.Dict.from_name("forking-notes", create_if_missing=True)
LOADED_IN = os.uname().nodename


def facts():
    return {"loaded_in": LOADED_IN, "id": os.environ["HOSTD_CONTAINER_ID"]}


@app.cls(
    enable_memory_snapshot=True,
    single_use_containers=True,
    volumes={"/weights": weights},
    secrets=[hostd.Secret.from_name("forking")],
)
class Model:
    name: str = hostd.parameter(default="small")

    @hostd.enter(snap=True)
    async def load(self):
        self.loop = asyncio.get_running_loop()
        self.weights = Path("/weights/model").read_text()
        self.key = os.environ["KEY"]
        Path("/weights/cache").write_text("of the template")
        weights.commit()
        self.notes = hostd.Dict.from_name("forking-notes", client=Client.from_env())
        notes["loaded"] = LOADED_IN
        print("snap hook ran")

    @hostd.enter()
    def warm(self):
        self.entered_in = os.environ["HOSTD_CONTAINER_ID"]

    @hostd.exit()
    def leave(self):
        self.notes[self.entered_in] = "left"

    @hostd.method()
    async def predict(self):
        await asyncio.to_thread(Path(f"/weights/{self.entered_in}").write_text, "result")
        weights.commit()
        weights.reload()
        assert asyncio.get_running_loop() is self.loop
        assert self.entered_in == facts()["id"]
        cache = Path("/weights/cache").read_text()
        return {**facts(), "has": (self.name, self.weights, self.key, cache)}


@app.function(enable_memory_snapshot=True)
@hostd.wsgi_app(requires_proxy_auth=False)
def web():
    def answer(environ, start):
        start("200 OK", [])
        return [b"copy" if os.uname().nodename != LOADED_IN else b"ordinary"]

    return answer
