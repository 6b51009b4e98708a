"""A model behind the lab's address, beside the same llama.cpp started by hand on the same weights.

python -m benchmarks.model_serving [--starts 3] [--requests 40] [--tokens 48] [--stand-in]

The bare engine is conda-forge's build outside any container, so micromamba must be installed. The
first run builds two images and converts the model. With ``--stand-in``, only the figures of
``model_sharing`` and ``token_cost`` are measured, which need neither. The latter needs nginx.
"""

from __future__ import annotations

import argparse
import http.client
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benchmarks import model_sharing, token_cost
from benchmarks.measure import ratio, report, timed
from hostd.sdk.gpus.engine_builds import LLAMA_CPP_PACKAGE
from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE, DaemonProcess, free_port, shared_data_dir
from tests.kept import kept
from tests.model_lab import SMOL, engines_of, serve, states
from tests.unix_accounts import Person, person

STREAMS = 8
CORES = len(os.sched_getaffinity(0))
FLAGS = ("--parallel", str(STREAMS), "--ctx-size", "4096", "--threads", str(max(CORES - 1, 1)))
"""One core is left to the client, whose work is the same on both sides."""


@dataclass(frozen=True)
class Address:
    port: int
    key: str = ""

    def stream(self, tokens: int) -> float:
        """Read a whole answer of so many tokens, and return the seconds until its first event."""
        body = {
            "model": SMOL,
            "messages": [{"role": "user", "content": "Tell a story."}],
            "stream": True,
            "max_tokens": tokens,
            "ignore_eos": True,
            "temperature": 0,
        }
        headers = {"Authorization": f"Bearer {self.key}", "Content-Type": "application/json"}
        begun = time.perf_counter()
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=300)) as link:
            link.request("POST", "/v1/chat/completions", json.dumps(body), headers)
            if (response := link.getresponse()).status != 200:
                raise ConnectionError(response.read())
            response.readline()
            first_s = time.perf_counter() - begun
            assert b"[DONE]" in response.read()
        return first_s

    def tokens_per_s(self, tokens: int) -> float:
        with ThreadPoolExecutor(STREAMS) as pool:
            return STREAMS * tokens / timed(lambda: list(pool.map(self.stream, [tokens] * STREAMS)))


def llama_server() -> Path:
    package = LLAMA_CPP_PACKAGE.format(build="cpu")

    def install(top: Path) -> None:
        words = ("create", "--yes", "--quiet", "--prefix", top / "env", "-c", "conda-forge")
        subprocess.run(["micromamba", *words, package], check=True, timeout=1_800)

    return Path(kept("llama-cpp", package, install), "env/bin/llama-server")


@contextmanager
def bare_engine(program: Path, weights: Path) -> Iterator[tuple[Address, float]]:
    """Start the engine; yields its address, and the seconds until its first token."""
    address, begun = Address(free_port()), time.perf_counter()
    words = ("--model", str(weights), "--alias", SMOL, "--no-slots", "--port", str(address.port))
    quiet = subprocess.DEVNULL
    with subprocess.Popen([program, *words, *FLAGS], stdout=quiet, stderr=quiet) as engine:
        try:
            first_s = None
            while first_s is None:
                assert engine.poll() is None, "the bare engine has ended"
                time.sleep(0.01)
                with suppress(ConnectionError):
                    first_s = time.perf_counter() - begun + address.stream(1)
            yield address, first_s
        finally:
            engine.kill()


def put_to_sleep(who: Person) -> None:
    """A job that wants all cores takes the model's."""
    words = ("-q", "submit", "--no-files", "--wait", "--cpu", CORES, "true")
    who.run(*words).check_returncode()
    wait_for("its sleep", lambda: states(who)[SMOL] == "asleep" and not engines_of(who.daemon))


def copy_weights(who: Person, folder: Path) -> Path:
    (volume,) = json.loads(who.run("--json", "volume", "list").stdout)["items"]
    paths = [each["path"] for each in who.ask("GET", f"/volumes/{volume['id']}/files")["items"]]
    (name,) = (each for each in paths if each.endswith(".gguf"))
    who.run("volume", "get", volume["name"], name, folder / name).check_returncode()
    os.sync()
    return Path(folder, name)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--starts", type=int, default=3)
    parser.add_argument("--requests", type=int, default=40)
    parser.add_argument("--tokens", type=int, default=48)
    parser.add_argument("--stand-in", action="store_true")
    options = parser.parse_args()
    under_load = model_sharing.figures() | {"streamed_token": token_cost.figures()}
    if options.stand_in:
        report("model_serving", under_load)
        return
    with ExitStack() as stack:
        program, web = llama_server(), free_port()
        ports = {"api.listen": f"127.0.0.1:{free_port()}", "web.listen": f"127.0.0.1:{web}"}
        daemon = stack.enter_context(DaemonProcess(shared_data_dir(), **ports))
        who = stack.enter_context(person(daemon, "ada"))
        serve(who, f"hf:{SMOL}", "--gpus", 0, "--cpu", CORES, "--gguf-type", "q8_0", "--", *FLAGS)
        ours = Address(web, who.run("model", "key").stdout.strip())
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=CACHE)))
        start_bare = partial(bare_engine, program, copy_weights(who, folder))
        starts = []
        for _ in range(options.starts + 1):  # The first round fills the page cache.
            put_to_sleep(who)
            with start_bare() as (_, bare_s):
                pass
            starts.append((ours.stream(1), bare_s))
        bare, _ = stack.enter_context(start_bare())
        firsts = [(ours.stream(1), bare.stream(1)) for _ in range(options.requests)]
        rates = [[each.tokens_per_s(options.tokens) for each in (ours, bare)] for _ in range(3)]
    start, first, rate = (
        [statistics.median(side) for side in zip(*pairs, strict=True)]
        for pairs in (starts[1:], firsts, rates)
    )
    figures = {
        "first_token_from_zero": {
            "s": round(start[0], 3),
            "bare_s": round(start[1], 3),
            "times": ratio(*start),
        },
        "warm_first_token": {
            "ms": round(first[0] * 1e3, 1),
            "bare_ms": round(first[1] * 1e3, 1),
            "later_ms": round((first[0] - first[1]) * 1e3, 1),
        },
        "tokens_per_s_at_8_streams": {
            "ours": round(rate[0]),
            "bare": round(rate[1]),
            "times": ratio(*rate),
        },
    }
    report("model_serving", figures | under_load)


if __name__ == "__main__":
    main()
