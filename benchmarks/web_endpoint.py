"""Requests to an ASGI app: as a private endpoint with a bearer token, and under uvicorn.

Needs root, and uvicorn (pip install uvicorn). Prints one JSON line: requests/s with 1 and 16 clients on kept
connections, p50 in ms with 1, and what hostd adds to it. uvicorn runs in a process of its own on this host.
With 16 clients it also gives the processor time that a request takes of each process. The third way is
uvicorn behind a reverse proxy of aiohttp that does nothing else: what a hop through Python costs on these cores.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import aiohttp
import psutil

sys.path.insert(0, str(Path(__file__).parent.parent))

from tests.daemon_process import DaemonProcess, shared_data_dir

COUNT = int(sys.argv[1]) if len(sys.argv) > 1 else 500
ROUNDS = 9
"""The ways take turns; each is shown by its round with the median rate."""
HEADERS: dict[str, str] = {}
"""Every way gets the same ones."""
MODULE = """
import hostd

app = hostd.App("bench")

async def site(scope, receive, send):
    if scope["type"] == "http":
        await receive()
        headers = [(b"content-length", b"5")]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await send({"type": "http.response.body", "body": b"hello"})


@app.function(min_containers=1, max_containers=1)
@hostd.concurrent(max_inputs=100)
@hostd.asgi_app()
def serve():
    return site
"""

PROXY = """
import asyncio, sys, aiohttp, uvloop
from aiohttp import web

async def main(port, origin):
    async with aiohttp.ClientSession(f"http://127.0.0.1:{origin}") as session:
        async def pass_on(request):
            async with session.get(request.raw_path, headers=request.headers) as answer:
                return web.Response(body=await answer.read(), status=answer.status)

        loop = asyncio.get_running_loop()
        server = await loop.create_server(web.Server(pass_on, access_log=None), "127.0.0.1", port)
        await server.serve_forever()

uvloop.run(main(*map(int, sys.argv[1:])))
"""


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


async def load(url: str, clients: int, count: int) -> tuple[float, float]:
    """Requests per second, and the median in ms."""
    times: list[float] = []
    connector = aiohttp.TCPConnector(limit=clients)
    async with aiohttp.ClientSession(connector=connector, headers=HEADERS) as session:

        async def client() -> None:
            for _ in range(count // clients):
                begun = time.perf_counter()
                async with session.get(url) as answer:
                    body = await answer.read()
                    assert body == b"hello", (answer.status, body)
                times.append(time.perf_counter() - begun)

        for _ in range(20):
            async with session.get(url) as answer:
                await answer.read()
        begun = time.perf_counter()
        async with asyncio.TaskGroup() as tasks:
            for _ in range(clients):
                tasks.create_task(client())
        took = time.perf_counter() - begun
    return len(times) / took, statistics.median(times) * 1e3


def measure(url: str, **pids: int) -> dict[str, object]:
    processes = {name: psutil.Process(pid) for name, pid in {"client": os.getpid(), **pids}.items()}

    def spent_s() -> dict[str, float]:
        return {name: sum(each.cpu_times()[:2]) for name, each in processes.items()}

    one, p50 = asyncio.run(load(url, 1, COUNT))
    before = spent_s()
    many, _ = asyncio.run(load(url, 16, 5 * COUNT))
    cpu_us = {name: round((s - before[name]) * 1e6 / (5 * COUNT)) for name, s in spent_s().items()}
    rates = {"per_s_1": round(one), "per_s_16": round(many)}
    return {**rates, "p50_ms": round(p50, 3), "cpu_us": cpu_us}


def runner_pid(daemon: DaemonProcess) -> int:
    """Of the interpreter in the daemon's one container, once it runs."""
    found = (each for each in psutil.Process(daemon.process.pid).children(recursive=True))
    return max(
        (each for each in found if "/run/hostd/" in " ".join(each.cmdline())),
        key=lambda each: each.memory_info().rss,
    ).pid


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "bench_app.py").write_text(MODULE)
        sys.path.insert(0, directory)
        import bench_app

        port, front = free_port(), free_port()
        command = [sys.executable, "-m", "uvicorn", "--port", str(port), "--log-level", "warning",
                   "--lifespan", "off", "bench_app:site"]  # fmt: skip
        with DaemonProcess(
            shared_data_dir(), **{"web.listen": f"127.0.0.1:{free_port()}"}
        ) as daemon:
            os.environ["HOSTD_SOCKET"] = str(daemon.socket)
            token = daemon.client().request("POST", "/api/v1/proxy-tokens", {})
            HEADERS["Authorization"] = f"Bearer {token['id']}.{token['secret']}"
            environ = {**os.environ, "PYTHONPATH": sys.path[1]}
            with (
                subprocess.Popen(command, cwd=directory, env=environ) as uvicorn,
                subprocess.Popen([sys.executable, "-c", PROXY, str(front), str(port)]) as proxy,
                bench_app.app.run(),
            ):
                try:
                    url = bench_app.serve.get_web_url()
                    asyncio.run(load(url, 1, 1))
                    rounds = [
                        (
                            measure(url, daemon=daemon.process.pid, runner=runner_pid(daemon)),
                            measure(f"http://127.0.0.1:{port}/", uvicorn=uvicorn.pid),
                            measure(
                                f"http://127.0.0.1:{front}/", proxy=proxy.pid, uvicorn=uvicorn.pid
                            ),
                        )
                        for _ in range(ROUNDS)
                    ]
                finally:
                    uvicorn.terminate()
                    proxy.terminate()
    ours, theirs, behind = (
        sorted(way, key=lambda each: each["per_s_16"])[ROUNDS // 2]
        for way in zip(*rounds, strict=True)
    )
    added = round(ours["p50_ms"] - theirs["p50_ms"], 3)
    both = {"hostd": ours, "uvicorn": theirs, "proxied": behind, "added_p50_ms": added}
    both["proxied_ratio_16"] = round(behind["per_s_16"] / theirs["per_s_16"], 2)
    print(
        json.dumps(
            {"n": COUNT, **both, "ratio_16": round(ours["per_s_16"] / theirs["per_s_16"], 2)}
        )
    )


if __name__ == "__main__":
    main()
