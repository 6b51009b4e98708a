"""The processor time that a streamed token costs hostd, beside nginx in front of the same engine.

python -m benchmarks.token_cost [--streams 128] [--tokens 500] [--rounds 3]

Needs root and nginx. The engine is a stand-in that sends a token to every stream each 20 ms.
All figures include the admission of the requests, their handshakes, and what the daemons use at
rest meanwhile. That last part is measured in nginx's turn, and also shown by itself. hostd's
processes are the daemons and all that they have started, except the engine.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import socket
import ssl
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import aiohttp
import psutil

from benchmarks.measure import ratio, report, timed
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port
from tests.fakes import token_engine
from tests.support.token_lab import (
    ROUTE,
    TokenLab,
    carriers_of,
    children_with,
    question,
    token_lab,
    web_port,
)

PARTS = ("daemons", "carriers", "others")
"""The others are mostly the runner, which relays the stream inside the container."""


def processor_s(pid: int) -> float:
    with suppress(psutil.NoSuchProcess):
        return float(sum(psutil.Process(pid).cpu_times()[:2]))
    return 0.0


def loop_s(pid: int) -> float:
    """Return the processor time of a daemon's first thread."""
    return int(Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[0]) / 1e9


async def read_streams(
    port: int, key: str, context: ssl.SSLContext | None, streams: int, tokens: int
) -> None:
    url = f"{'https' if context else 'http'}://127.0.0.1:{port}{ROUTE}"
    connector = aiohttp.TCPConnector(limit=0, ssl=context or True)
    headers = {"Authorization": f"Bearer {key}"}
    async with aiohttp.ClientSession(connector=connector, headers=headers) as session:

        async def read() -> None:
            async with session.post(url, data=question(tokens)) as answer:
                text = await answer.read()
            assert text.count(b"data:") == tokens + 1, text[-300:]

        await asyncio.gather(*(read() for _ in range(streams)))


@contextmanager
def nginx(lab: TokenLab) -> Iterator[tuple[int, int]]:
    """Run an engine behind nginx, which has the lab's certificate. Yields its port and its pid."""
    port, engine_port, pki = free_port(), free_port(), lab.near.data_dir / "pki"
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        temporary = " ".join(f"{kind}_temp_path {work}/temporary;" for kind in kinds)
        tls = f"ssl; ssl_protocols TLSv1.3; ssl_certificate {pki}/api.crt;"
        tls += f" ssl_certificate_key {pki}/api.key"
        (work / "nginx.conf").write_text(f"""
            daemon off; master_process off; pid {work}/pid; events {{ worker_connections 4096; }}
            http {{ access_log off; {temporary} server {{
                listen 127.0.0.1:{port} {tls if lab.context else ""};
                location / {{ proxy_pass http://127.0.0.1:{engine_port};
                    proxy_http_version 1.1; proxy_buffering off; }} }} }}
        """)
        environ = {**os.environ, "PORT": str(engine_port)}
        engine = subprocess.Popen([sys.executable, token_engine.__file__], env=environ)
        stack.callback(stack.enter_context(engine).kill)
        server = subprocess.Popen(["nginx", "-e", "stderr", "-c", work / "nginx.conf"])
        stack.callback(stack.enter_context(server).kill)
        for each in (engine_port, port):
            wait_for("an open port", partial(is_open, each))
        yield port, server.pid


def is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def spent_s(host: DaemonProcess) -> dict[str, float]:
    """Return the processor time so far of a daemon's loop, and of each of ``PARTS``."""
    assert host.process is not None
    pid = host.process.pid
    spent = {"loop": loop_s(pid), "daemons": processor_s(pid), "carriers": 0.0, "others": 0.0}
    carriers, engines = carriers_of(host), children_with(host, "/e.py")
    for each in psutil.Process(pid).children(recursive=True):
        if each not in engines:
            spent["carriers" if each in carriers else "others"] += processor_s(each.pid)
    return spent


def used_by(
    work: Callable[[], None], hosts: list[DaemonProcess]
) -> tuple[list[dict[str, float]], float]:
    """Return what each host has used during some work, and how long that has taken."""
    before = [spent_s(each) for each in hosts]
    took_s = timed(work)
    pairs = zip(before, map(spent_s, hosts), strict=True)
    return [{part: new[part] - old[part] for part in old} for old, new in pairs], took_s


def is_at_rest(hosts: list[DaemonProcess]) -> bool:
    used, took_s = used_by(partial(time.sleep, 2), hosts)
    return all(each["daemons"] < 0.04 * took_s for each in used)


def measure(*, with_tls: bool, streams: int, tokens: int, rounds: int) -> dict[str, object]:
    """Return the microseconds for a token, with the engine on the client's host and on another."""
    with token_lab(with_tls=with_tls) as lab, nginx(lab) as (nginx_port, nginx_pid):
        key, per_token = lab.new_key(), 1e6 / (streams * tokens)
        hosts, ways = [lab.near, lab.far], {"same_host": 1, "other_host": 2}

        def load(port: int, length: int = tokens) -> None:
            asyncio.run(read_streams(port, key, lab.context, streams, length))

        for host in hosts:  # The engine and the carriers start.
            load(web_port(host), 50)
        wait_for("the second host has its copies", lambda: is_at_rest(hosts))
        nginx_us: list[float] = []
        runs: dict[str, list[dict[str, float]]] = {name: [] for name in ways}
        for _ in range(rounds):
            before_s = processor_s(nginx_pid)
            at_rest, rest_s = used_by(partial(load, nginx_port), hosts)
            nginx_us.append((processor_s(nginx_pid) - before_s) * per_token)
            for name, count in ways.items():
                used, took_s = used_by(partial(load, web_port(hosts[count - 1])), hosts[:count])
                parts = {part: sum(each[part] for each in used) for part in PARTS}
                resting = sum(each[part] for each in at_rest[:count] for part in PARTS)
                seconds = {
                    "daemon_loop": max(each["loop"] for each in used),
                    "daemon_loop_at_rest": at_rest[0]["loop"] * took_s / rest_s,
                    "all": sum(parts.values()),
                    "all_at_rest": resting * took_s / rest_s,
                    **parts,
                }
                runs[name].append({part: s * per_token for part, s in seconds.items()})
    result: dict[str, object] = {"nginx_us": round(statistics.median(nginx_us), 1)}
    for name, each in runs.items():
        us = {f"{part}_us": statistics.median(run[part] for run in each) for part in each[0]}
        times = ratio(us["all_us"], statistics.median(nginx_us))
        result[name] = {**{part: round(value, 1) for part, value in us.items()}, "times": times}
    return result


def figures(streams: int = 128, tokens: int = 500, rounds: int = 3) -> dict[str, object]:
    """Return the figures without TLS and with it."""
    return {
        name: measure(with_tls=name == "tls", streams=streams, tokens=tokens, rounds=rounds)
        for name in ("plain", "tls")
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--streams", type=int, default=128)
    parser.add_argument("--tokens", type=int, default=500)
    parser.add_argument("--rounds", type=int, default=3)
    report("token_cost", figures(**vars(parser.parse_args())))


if __name__ == "__main__":
    main()
