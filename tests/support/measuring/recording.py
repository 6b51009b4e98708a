"""Records which lines of hostd this process runs. Python runs this file when it starts.

coverage.py saves its lines when a process ends in order. Tests kill daemons, and daemons kill their
pool and their file server, so those programs also append their new lines to a file as they go.
"""

import atexit
import json
import os
import socket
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
BUCKET_SERVER = "hostd.cloud.buckets.bucketfs"
FORK_SERVER = "tests.support.fork_server"
OFTEN_KILLED = {"hostd.daemon", "hostd.fs.server", BUCKET_SERVER}
SAVE_EVERY_S = 1.0


def start(folder):
    measurement = coverage.Coverage(
        data_file=folder / "lines", data_suffix=True, include=f"{PRODUCT}/*", config_file=False
    )
    measurement.set_option("run:patch", ["_exit", "execv"])
    measurement.set_option("run:disable_warnings", ["no-data-collected"])
    measurement.start()
    atexit.register(measurement.save)
    _measure_helpers_too(folder)

    appender = Appender(measurement, folder)
    if POOL in sys.orig_argv:
        appender.append_before_each_reply()
    elif OFTEN_KILLED.intersection(sys.orig_argv):
        appender.start_thread()
    elif FORK_SERVER in sys.orig_argv:
        # A process with threads cannot enter a mount namespace, so only the daemon itself gets one.
        forked = f"{FORK_SERVER}.daemon"
        sys.addaudithook(lambda event, _: event == forked and appender.start_thread())


def _measure_helpers_too(folder):
    """Let helpers run this file: the pool starts with -S, and a bucket's server with few variables."""
    original = subprocess.Popen.__init__

    def start_process(self, args, *more, **options):
        if isinstance(args, list) and (POOL in args or BUCKET_SERVER in args):
            args = [each for each in args if each != "-S"]
            options["env"] = {**(options.get("env") or os.environ), VARIABLE: str(folder)}
        original(self, args, *more, **options)

    subprocess.Popen.__init__ = start_process


class Appender:
    """Appends the lines that have run since its last call to this process's file."""

    def __init__(self, measurement, folder):
        self._measurement, self._folder = measurement, folder
        self._saved = {}

    def append(self):
        # Coverage.save() would lose the lines that other threads run while it writes, so this
        # reads the collector's sets and leaves them as they are.
        new = {}
        for name, lines in self._measurement._collector.data.copy().items():
            if len(lines) > len(known := self._saved.setdefault(name, set())):
                new[name] = list(lines.copy() - known)
                known.update(new[name])
        if new:
            with suppress(OSError), (self._folder / f"appended.{os.getpid()}").open("a") as file:
                file.write(json.dumps(new) + "\n")

    def start_thread(self):
        def repeat():
            while True:
                time.sleep(SAVE_EVERY_S)
                self.append()

        threading.Thread(target=repeat, daemon=True).start()

    def append_before_each_reply(self):
        """A process of the pool may be killed as soon as it has answered."""
        send = socket.send_fds

        def append_and_send(*arguments):
            self.append()
            return send(*arguments)

        socket.send_fds = append_and_send


if __name__ == "start_of_python":
    start(Path(os.environ[VARIABLE]))
