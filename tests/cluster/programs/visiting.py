"""User code for a guest, which uses what lies in the lab."""

import os
import time
from pathlib import Path

import hostd

app = hostd.App("visiting")
THERE = {"place": "real"}
volume = hostd.Volume.from_name("visited", create_if_missing=True)
orders = hostd.Dict.from_name("orders", create_if_missing=True)
news = hostd.Queue.from_name("news", create_if_missing=True)


@app.function(labels={"place": "lab"})
def double(number: int) -> int:
    return 2 * number


@app.function(labels=THERE, volumes={"/v": volume}, secrets=[hostd.Secret.from_name("own")])
def work(order: str) -> tuple[str, int, str]:
    """Wait for the order; then commit, and call a function of the lab."""
    news.put(os.environ["HOSTD_CONTAINER_ID"])
    while order not in orders:
        time.sleep(0.1)
    volume.reload()
    Path("/v", order).write_text(os.environ["KEY"][::-1])
    volume.commit()
    return os.environ["HOSTD_CONTAINER_ID"], double.remote(21), Path("/v/given").read_text()


@app.function(labels=THERE)
def forward() -> str:
    try:
        with hostd.forward(8000):
            return "forwarded"
    except hostd.errors.ConflictError as error:
        return str(error)


@app.function(labels=THERE, secrets=[hostd.Secret.from_dict({"WORD": "sealed"})])
@hostd.wsgi_app(label="visiting", requires_proxy_auth=False)
def site():
    return lambda environ, begin: begin("200 OK", []) and [os.environ["WORD"].encode()]
