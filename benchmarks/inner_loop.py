"""From saving a file under ``hostctl serve`` until its web endpoint answers with the new code.

Also what the SDK adds to the start of a program: ``import hostd`` and an app with one function. The
floor of the same run, for both, is a bare interpreter.
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from benchmarks.measure import daemon, ratio, report, summary, timed
from hostd.errors import Error
from hostd.sdk.client import Client

SITE = """
import hostd
app = hostd.App("edited")

@app.function()
@hostd.wsgi_app(label="edited", requires_proxy_auth=False)
def site():
    def answer(environ, start_response):
        start_response("200 OK", [])
        return [b"%d"]
    return answer
"""
LIVE_S_MAX = 300.0
"""The first version may need its image built."""


def save_to_live_s(file: Path, web: Client, version: int) -> float:
    begin = time.perf_counter()
    file.write_text(SITE % version)
    while time.perf_counter() < begin + LIVE_S_MAX:
        with contextlib.suppress(Error):
            if web.read("/web/edited-dev/") == b"%d" % version:
                return time.perf_counter() - begin
        time.sleep(0.01)
    raise TimeoutError(f"version {version} never answered")


def python_s(file: Path, code: str, rounds: int) -> float:
    file.write_text(code)
    command = [sys.executable, file]
    return statistics.median(timed(lambda: subprocess.check_call(command)) for _ in range(rounds))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10)
    rounds = parser.parse_args().rounds
    with tempfile.TemporaryDirectory() as folder, daemon() as host:
        file = Path(folder, "edited.py")
        file.write_text(SITE % 0)
        web = Client(socket_path=str(host.run_dir / "web.sock"))
        with host.begin("serve", str(file)) as serving, contextlib.closing(web):
            try:
                _, *saves = (save_to_live_s(file, web, version) for version in range(rounds + 1))
            finally:
                serving.terminate()
        bare_s, sdk_s = python_s(file, "pass", rounds), python_s(file, SITE % 0, rounds)
    figures = {
        "save_to_live": summary(saves),
        "save_to_live_vs_interpreter": ratio(statistics.median(saves), bare_s),
        "import_ms": round((sdk_s - bare_s) * 1e3, 1),
        "with_import_vs_interpreter": ratio(sdk_s, bare_s),
        "bars": {"save_to_live": "<= 1000 ms", "import_ms": "<= 80"},
    }
    report("inner_loop", figures)


if __name__ == "__main__":
    main()
