"""``pip_install("scikit-learn")`` on a new parent image, to the answer of a function that imports it.

Timed is the whole of ``hostctl run``; the host has installed the package before. The peer of the
same run, round by round, is ``import sklearn.linear_model`` from a plain directory.
"""

from __future__ import annotations

import argparse
import subprocess
import tempfile
import uuid
from collections.abc import Callable
from functools import partial
from pathlib import Path

from benchmarks.measure import daemon, ratio, report, summary, timed
from tests.daemon_process import CACHE, DaemonProcess
from tests.support.pythons import python_of_default_image

APP = """
import hostd
app = hostd.App("new-parent")

@app.function(image=hostd.Image.debian_slim().workdir("/%s").%s("scikit-learn"))
def name():
    import sklearn.linear_model
    return sklearn.linear_model.__name__

@app.local_entrypoint()
def main():
    print(name.remote())
"""
METHODS = {"pip": "pip_install", "uv": "uv_pip_install"}


def plain_import() -> None:
    folder = CACHE / "kept" / "scikit-learn"
    if not (folder / "sklearn").exists():
        install = [python_of_default_image(), "-m", "pip", "install", "-q", "--target", str(folder)]
        subprocess.run([*install, "scikit-learn"], check=True)
    subprocess.run(
        [python_of_default_image(), "-S", "-c", "import sklearn.linear_model"],
        check=True,
        cwd=folder,
    )


def answer(host: DaemonProcess, file: Path, installer: str) -> None:
    file.write_text(APP % (uuid.uuid4().hex, METHODS[installer]))
    done = host.hostctl("run", str(file), timeout_s=1_800)
    assert "sklearn.linear_model" in done.stdout, done.stdout + done.stderr


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--installer", choices=METHODS, help="only this one")
    options = parser.parse_args()
    installers = [options.installer] if options.installer else list(METHODS)
    with tempfile.TemporaryDirectory() as folder, daemon() as host:
        work = {name: partial(answer, host, Path(folder, "parent.py"), name) for name in installers}
        ways: dict[str, Callable[[], None]] = {"plain_import": plain_import, **work}
        # The first round may install for the first time.
        _, *rounds = (
            {name: timed(way) for name, way in ways.items()} for _ in range(options.rounds + 1)
        )
    figures = {name: summary([each[name] for each in rounds], unit="s") for name in ways}
    unit = figures["plain_import"]["median_s"]
    ratios = {f"{name}_vs_import": ratio(figures[name]["median_s"], unit) for name in installers}
    report("new_parent", {**figures, **ratios, "bars": dict.fromkeys(ratios, "<= 4")})


if __name__ == "__main__":
    main()
