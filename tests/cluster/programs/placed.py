"""User code that runs on the host with a label, and says how far it is."""

import itertools
import os
import time

import hostd

app = hostd.App("placed")
orders = hostd.Dict.from_name("orders", create_if_missing=True)


@app.function(labels={"place": "chosen"})
def count_until(order: str) -> str:
    """Print numbers until the order is given; the container that did."""
    for number in itertools.count():
        print("number", number, flush=True)
        if order in orders:
            break
        time.sleep(0.1)
    return os.environ["HOSTD_CONTAINER_ID"]


@app.function(labels={"place": "chosen"})
@hostd.wsgi_app(label="placed", requires_proxy_auth=True)
def site():
    def answer(environ, start_response):
        start_response("200 OK", [])
        return [b"here"]

    return answer


@app.function(labels={"place": "chosen"})
def report(text: str) -> int:
    with open(os.path.join(os.environ["HOSTD_OUTPUT"], "report.txt"), "w") as file:
        return file.write(text)
