"""Records which lines of hostd this process runs. Python runs this file when it starts.

coverage.py saves its lines when a process ends in order. Tests kill daemons, and daemons kill their
pool and their file server, so those programs also append their new lines to a file every second.
"""

import atexit
import json
import os
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

import coverage

VARIABLE = "MEASURED_LINES_DIR"
"""Names the folder of the results. Tests hide the variables that begin with HOSTD_ from daemons."""
PRODUCT = Path(__file__).resolve().parents[3] / "hostd"
POOL = "hostd.pool.worker"
FORK_SERVER = "tests.support.fork_server"
OFTEN_KILLED = {"hostd.daemon", "hostd.fs.server", "hostd.cloud.buckets.bucketfs", POOL}
SAVE_EVERY_S = 1.0


def start(folder):
    measurement = coverage.Coverage(
        data_file=folder / "lines", data_suffix=True, include=f"{PRODUCT}/*", config_file=False
    )
    measurement.set_option("run:patch", ["_exit", "execv"])
    measurement.set_option("run:disable_warnings", ["no-data-collected"])
    measurement.start()
    atexit.register(measurement.save)
    _let_pool_load_site()

    def keep_appending():
        threading.Thread(target=_append_new_lines, args=(measurement, folder), daemon=True).start()

    if OFTEN_KILLED.intersection(sys.orig_argv):
        keep_appending()
    elif FORK_SERVER in sys.orig_argv:
        # A process with threads cannot enter a mount namespace, so only the daemon itself gets one.
        sys.addaudithook(lambda event, _: event == f"{FORK_SERVER}.daemon" and keep_appending())


def _let_pool_load_site():
    """Start the pool's processes without -S, which would keep them from running this file."""
    original = subprocess.Popen.__init__

    def with_site(self, args, *more, **options):
        if isinstance(args, list) and POOL in args:
            args = [each for each in args if each != "-S"]
        original(self, args, *more, **options)

    subprocess.Popen.__init__ = with_site


def _append_new_lines(measurement, folder):
    # Coverage.save() would lose the lines that other threads run while it writes, so this reads
    # the collector's sets and leaves them as they are.
    saved = {}
    while True:
        time.sleep(SAVE_EVERY_S)
        new = {}
        for name, lines in measurement._collector.data.copy().items():
            if len(lines) > len(known := saved.setdefault(name, set())):
                new[name] = list(lines.copy() - known)
                known.update(new[name])
        if new:
            with suppress(OSError), (folder / f"appended.{os.getpid()}").open("a") as file:
                file.write(json.dumps(new) + "\n")


if __name__ == "start_of_python":
    start(Path(os.environ[VARIABLE]))
