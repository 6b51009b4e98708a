"""A second user's job loads a model that the lab has, beside the same load from a plain directory.

python -m benchmarks.model_cache [--mib 1024] [--rounds 3]

The hub is a stand-in on the loopback. A load is huggingface_hub's snapshot_download and a read of
every byte, timed inside the job; the floor reads the same files from a directory of the host.
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
from contextlib import ExitStack
from pathlib import Path

from benchmarks.measure import new_daemon, ratio, report, touch_memory
from hostd.ids import new_id
from tests.daemon_process import CACHE, free_port
from tests.fakes.model_hub import ModelHub
from tests.model_loading import told
from tests.unix_accounts import Person, person

SHARDS = 4
LOAD = """
import json, os, sys, time, huggingface_hub
download = huggingface_hub.snapshot_download
huggingface_hub.get_session()  # Imports and the TLS setup belong to the program's start.
begun = time.perf_counter()
top = sys.argv[1] if sys.argv[1].startswith("/") else download(sys.argv[1])
found = time.perf_counter()
weights = [open(os.path.join(top, name), "rb").read() for name in os.listdir(top)]
print("told", json.dumps([time.perf_counter() - begun, found - begun]))
"""


def load_s(who: Person, size_bytes: int, source: str, *options: str) -> list[float]:
    """Return the seconds of one job's load, and how many of them passed before the first read."""
    touch_memory(2 * size_bytes)
    words = ("-q", "submit", "--no-files", "--wait", "--pip", "huggingface_hub", *options)
    seconds: list[float] = told(who.run(*words, "python", "-c", LOAD, source, timeout_s=600))
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mib", type=int, default=1_024)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    size = options.mib << 20
    files = {f"shard-{n}": os.urandom(size // SHARDS) for n in range(SHARDS)} | {"config": b"{}"}
    with ExitStack() as stack:
        plain = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=CACHE)))
        plain.chmod(0o755)
        for name, content in files.items():
            (plain / name).write_bytes(content)
        hub = stack.enter_context(ModelHub())
        hub.latency_s, hub.bytes_per_s = 0.0, float("inf")  # Only hostd is measured.
        hub.add("lab/model", files)
        settings = {
            "api.listen": f"127.0.0.1:{free_port()}",
            "cache.hub_url": hub.url,
            "cache.keep_free_bytes": 1,
            "runtime.host_directories": f"{plain}:ro:root",
        }
        daemon = stack.enter_context(new_daemon(**settings))
        first, second = (stack.enter_context(person(daemon, new_id("us"))) for _ in range(2))
        first_s = load_s(first, size, "lab/model")[0]
        os.sync()
        ways = {
            "plain_directory": ("/plain", "--host-dir", f"{plain}:/plain:ro"),
            "second_user": ("lab/model",),
            "second_user_with_own_hf_home": ("lab/model", "--env", "HF_HOME=/tmp/own"),
        }
        runs = [
            {way: load_s(second, size, *words) for way, words in ways.items()}
            for _ in range(options.rounds)
        ]
        downloads = hub.downloads_of(files["shard-0"])
    medians = {way: [statistics.median(e[way][n] for e in runs) for n in (0, 1)] for way in ways}
    floor = medians["plain_directory"][0]
    figures = {
        way: {"s": round(s, 3), "before_first_read_s": round(before, 3), "times": ratio(s, floor)}
        for way, (s, before) in medians.items()
    }
    first_user = {"first_user_s": round(first_s, 2), "downloads": downloads}
    report("model_cache", {"mib": options.mib, **figures, **first_user})


if __name__ == "__main__":
    main()
