"""A small request to a web endpoint on a kept connection, without TLS and with it.

The figures that end in ``cpu`` are the processor time of the daemon and all that it has started,
with 16 clients. The others are the time that a single client waits.
The endpoint has the default access, and each request brings a user's token.

``against_release`` runs this file in the last release's tree too, so it uses only what that has.
"""

from __future__ import annotations

import argparse
import asyncio
import ssl
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import aiohttp
import psutil

from benchmarks.measure import report, summary
from benchmarks.work_starts import WARM_UP
from tests.cluster.lab import give_base_image
from tests.daemon_process import CACHE, DaemonProcess, free_port

NAMES = ("web_request", "web_request_cpu", "web_request_tls", "web_request_tls_cpu")
CLIENTS, REQUESTS = 16, 320
MODULE = """
import hostd

app = hostd.App("small")

async def site(scope, receive, send):
    if scope["type"] == "http":
        await receive()
        headers = [(b"content-length", b"5")]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await send({"type": "http.response.body", "body": b"hello"})

@app.function(min_containers=1, max_containers=1)
@hostd.concurrent(max_inputs=100)
@hostd.asgi_app(label="small")
def serve():
    return site
"""


class Endpoint:
    """A deployed app and its daemon."""

    def __init__(self, url: str, context: ssl.SSLContext | None, pid: int, token: str) -> None:
        self._headers = {"Authorization": f"Bearer {token}"}
        self._url = url
        self._context = context
        self._daemon = psutil.Process(pid)

    def _spent_s(self) -> float:
        spent_s = 0.0
        for each in (self._daemon, *self._daemon.children(recursive=True)):
            with suppress(OSError):  # The clock is that of clock_getcpuclockid(3).
                spent_s += time.clock_gettime((~each.pid << 3) | 2)
        return spent_s

    async def request_s(self, *, of_processor: bool) -> float:
        """Return the mean time of a request, without the handshakes."""
        clients, clock = (CLIENTS, self._spent_s) if of_processor else (1, time.perf_counter)
        connector = aiohttp.TCPConnector(ssl=self._context or True)
        async with aiohttp.ClientSession(connector=connector, headers=self._headers) as session:

            async def ask(count: int) -> None:
                for _ in range(count):
                    async with session.get(self._url) as answer:
                        assert await answer.read() == b"hello", answer.status

            await asyncio.gather(*(ask(2) for _ in range(clients)))
            begin_s = clock()
            await asyncio.gather(*(ask(REQUESTS // clients) for _ in range(clients)))
            return (clock() - begin_s) / REQUESTS


@contextmanager
def endpoint(*, with_tls: bool) -> Iterator[Endpoint]:
    """Run a daemon with the app."""
    with tempfile.TemporaryDirectory(dir=CACHE) as top:
        data_dir, program, port = Path(top, "data"), Path(top, "small.py"), free_port()
        data_dir.mkdir()
        program.write_text(MODULE)
        asyncio.run(give_base_image(data_dir))
        # hostd takes 127.1 for a name, and so speaks TLS on the loopback.
        listen = {"web.listen": f"{'127.1' if with_tls else '127.0.0.1'}:{port}"}
        with DaemonProcess(data_dir, **listen) as daemon:
            daemon.hostctl("deploy", str(program), check=True)
            context = None
            if with_tls:
                context = ssl.create_default_context(cafile=data_dir / "pki/ca.crt")
            assert daemon.process is not None
            url = f"{'https' if with_tls else 'http'}://127.0.0.1:{port}/web/small/"
            ask = daemon.client().request
            ask("POST", "/api/v1/users", {"name": "olga", "role": "operator"})
            token = ask("POST", "/api/v1/tokens", {"user": "olga"})["token"]
            yield Endpoint(url, context, daemon.process.pid, token)


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument(
        "--in-turns", action="store_true", help="measure what each line of input names"
    )
    options = parser.parse_args()
    with ExitStack() as stack:
        endpoints: dict[bool, Endpoint] = {}

        def measure(name: str) -> float:
            if (with_tls := "tls" in name) not in endpoints:
                endpoints[with_tls] = stack.enter_context(endpoint(with_tls=with_tls))
            return asyncio.run(endpoints[with_tls].request_s(of_processor=name.endswith("cpu")))

        if options.in_turns:
            for line in sys.stdin:
                print(measure(line.strip()), flush=True)
            return
        times = {name: [measure(name) for _ in range(WARM_UP + options.rounds)] for name in NAMES}
    report("web_requests", {name: summary(each[WARM_UP:]) for name, each in times.items()})


if __name__ == "__main__":
    main()
