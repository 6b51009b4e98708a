"""A mixed load on a cluster, as the programs on one client machine make it, and what they saw.

    HOSTD_URL=… HOSTD_CA=… HOSTD_TOKEN=… python -m tests.cluster.load SEED FILE SECONDS SHARED

Runs until its standard input ends. Then it reads everything that was acknowledged through each of
the hosts, and ends. The file gets one ``Event`` per line. SECONDS is about how long it will run, and
SHARED a directory that the hosts allow: there each job notes its own starts and ends.
"""

from __future__ import annotations

import errno
import hashlib
import io
import itertools
import os
import random
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

import hostd
from hostd.errors import ConnectionError, Error, TimeoutError
from hostd.sdk.client import Client
from hostd.sdk.pythons import image_choice
from tests.cluster.history import Event
from tests.cluster.programs import steady

PAUSE_S = 0.05
FILE_BYTES = 400_000
"""A blob of its own, not part of an index."""
MAP_INPUTS = 100
RESULT_S = 300.0
"""For what must succeed after the faults, on a machine that may be slow."""
LASTING_JOBS = 3
"""They run from the first fault to the last."""
JOB_S = 15
"""The longest of the others."""
JOB = """echo start >> /shared/$0
sleep $1
while [ $2 = lasting ] && [ ! -e /shared/stop ]; do sleep 2; done
until echo $0 > result; do sleep 1; done
echo end >> /shared/$0"""

Worker = Callable[[random.Random, int, int], None]


class Load:
    """All workers; each has its own thread, numbers and chance."""

    def __init__(self, seed: int, path: str, seconds: float, shared: Path) -> None:
        self._seed = seed
        self._seconds = seconds
        self._shared = shared
        self._file = open(path, "wb", buffering=0)  # noqa: SIM115 - as long as the process
        self._stop = threading.Event()
        self.spawned: dict[str, int] = {}
        """Values of acknowledged calls by their id."""
        self.files: dict[str, str] = {}
        """Digests of acknowledged files by path."""
        self.jobs: dict[str, str | None] = {}
        """Ids of jobs by their names; None without an acknowledgement."""

    def note(
        self, subject: str, op: str, act: Callable[[], Any], *, key: str = "", value: Any = None
    ) -> Any:
        """Do something and write down how it went; its answer, None without one."""
        answer, error, start = None, "", time.monotonic()
        end: float | None = None
        try:
            answer = act()
            end = time.monotonic()
        except Error as problem:
            error = f"{problem.code}: {problem} ({time.monotonic() - start:.1f} s)"
        except OSError as problem:
            # The function's own: its host's disk is full, or it is cut off from its image.
            if problem.errno not in (errno.ENOSPC, errno.EIO):
                raise
            error = str(problem)
        event = Event(
            subject=subject,
            op=op,
            key=key,
            value=value,
            start=start,
            end=end,
            answer=answer,
            error=error,
        )
        self._file.write(msgspec.json.encode(event) + b"\n")
        return answer

    def read(self, subject: str, op: str, act: Callable[[], Any], **about: Any) -> None:
        """Something that must succeed: it is tried for a while, and the last outcome counts."""
        deadline = time.monotonic() + RESULT_S

        def patiently() -> Any:
            while True:
                try:
                    return act()
                except (ConnectionError, TimeoutError):
                    if time.monotonic() > deadline:
                        raise
                time.sleep(PAUSE_S)

        self.note(subject, op, patiently, **about)

    def run(self) -> None:
        """Everything at the same time, until the input ends; then the last reads."""
        # Each with its turns for the whole run: an hour must fit on the small disk.
        workers: list[tuple[Worker, int]] = [(self.use_dict, 10_000)] * 4
        workers += [(self.hold_lease, 3_000)] * 2 + [(self.use_queue, 10_000)] * 3
        workers += [(self.spawn, 1_000), (self.map, 600), (self.deploy, 120)]
        workers += [(self.upload, 400), (self.commit, 400), (self.submit, 800)]
        threads = [
            threading.Thread(target=self._repeat, args=(*worker, number), daemon=True)
            for number, worker in enumerate(workers)
        ]
        for thread in threads:
            thread.start()
        sys.stdin.read()
        self._stop.set()
        for thread in threads:
            thread.join(RESULT_S)
            assert not thread.is_alive(), f"{thread.name} hangs"
        (self._shared / "stop").touch()
        self.read_jobs()
        self.read_all()

    def _repeat(self, worker: Worker, turns: int, number: int) -> None:
        pause_s = max(PAUSE_S, self._seconds / turns)
        chance = random.Random(f"{self._seed} {number}")
        try:
            for turn in itertools.count():
                if self._stop.is_set():
                    return
                worker(chance, number, turn)
                self._stop.wait(chance.uniform(0, 2 * pause_s))
        except BaseException:  # noqa: BLE001 - reported, and the end of the process
            # No typed error: a bug. The process must not end as if all were well.
            threading.excepthook(threading.ExceptHookArgs((*sys.exc_info(), None)))  # type: ignore[arg-type]
            os._exit(3)

    # --- named objects --------------------------------------------------------------------------

    def use_dict(self, chance: random.Random, number: int, turn: int) -> None:
        """Read, write and take entries that others use, too."""
        entries = hostd.Dict.from_name("entries", create_if_missing=True)
        # After a while other keys: a history that goes wrong is short enough to be read.
        key, value = f"{turn // 100}-{chance.randrange(3)}", f"{number}-{turn}"
        match chance.choice(("get", "get", "put", "pop", "add")):
            case "get":
                self.note("dict", "get", lambda: entries.get(key), key=key)
            case "put":
                self.note("dict", "put", lambda: entries.put(key, value), key=key, value=value)
            case "pop":
                self.note("dict", "pop", lambda: entries.pop(key, None), key=key)
            case "add":
                self.note(
                    "dict",
                    "add",
                    lambda: entries.put(key, value, skip_if_exists=True),
                    key=key,
                    value=value,
                )

    def hold_lease(self, chance: random.Random, number: int, turn: int) -> None:
        """Take what only one may have, keep it for a moment, give it back."""
        leases = hostd.Dict.from_name("leases", create_if_missing=True)
        holder = f"{number}-{turn}"
        has_it = self.note(
            "lease",
            "add",
            lambda: leases.put("one", holder, skip_if_exists=True),
            key="one",
            value=holder,
        )
        while has_it is None and not self._stop.is_set():  # Nobody knows yet.
            found = self.note("lease", "get", lambda: leases.get("one", ""), key="one")
            has_it = None if found is None else found == holder
        if has_it:
            time.sleep(chance.uniform(0, PAUSE_S))
            # Whoever has it gives it back, whatever happens: the others wait for it.
            while self.note("lease", "pop", lambda: leases.pop("one", ""), key="one") is None:
                time.sleep(PAUSE_S)

    def use_queue(self, chance: random.Random, number: int, turn: int) -> None:
        """Put and take items."""
        queue = hostd.Queue.from_name("items", create_if_missing=True)
        value = f"{number}-{turn}"
        if chance.random() < 0.5:
            self.note("queue", "put", lambda: queue.put(value), value=value)
        else:
            self.note("queue", "take", lambda: queue.get(block=False))

    # --- calls ----------------------------------------------------------------------------------

    def spawn(self, _: random.Random, __: int, turn: int) -> None:
        """Begin a call that nobody waits for."""
        square = hostd.Function.from_name("steady", "square")
        call = self.note("spawn", "spawn", lambda: square.spawn(turn).object_id, value=turn)
        if call is not None:
            self.spawned[call] = turn

    def map(self, _: random.Random, __: int, turn: int) -> None:
        """Many inputs; all results, in order."""
        square = hostd.Function.from_name("steady", "square")
        numbers = range(turn, turn + MAP_INPUTS)

        def run() -> bool:
            return list(square.map(numbers)) == [number * number for number in numbers]

        self.note("map", "map", run, value=turn)

    def deploy(self, _: random.Random, __: int, turn: int) -> None:
        """Publish a new version and ask which one runs."""
        app = hostd.App("release")

        @app.function(serialized=True, cpu=0.1)
        def version() -> int:
            return turn

        self.note("deploy", "put", lambda: app.deploy() and None, value=turn)
        asked = hostd.Function.from_name("release", "version")
        self.note("deploy", "get", asked.remote)

    def submit(self, chance: random.Random, _: int, turn: int) -> None:
        """Queue a job that tells of its own start and end, and leaves a file."""
        name, kind = f"job-{turn}", "lasting" if turn < LASTING_JOBS else "short"
        command = ("sh", "-c", JOB, name, str(chance.randint(0, JOB_S)), kind)
        volumes = {"/shared": hostd.HostDirectory(str(self._shared))}

        def queue() -> str:
            return hostd.Job.submit(*command, cpu=0.1, volumes=volumes, no_files=True).object_id

        self.jobs[name] = self.note("submit", "submit", queue, key=name)
        if kind == "short":
            self._stop.wait(1)

    # --- files ----------------------------------------------------------------------------------

    def upload(self, chance: random.Random, _: int, turn: int) -> None:
        """Put a file into a volume from outside."""
        volume = hostd.Volume.from_name("kept", create_if_missing=True)
        data, path = chance.randbytes(FILE_BYTES), f"uploaded-{turn}"

        def put() -> str:
            with volume.batch_upload(force=True) as batch:
                batch.put_file(io.BytesIO(data), path)
            return hashlib.sha256(data).hexdigest()

        if (digest := self.note("volume", "upload", put, key=path)) is not None:
            self.files[path] = digest

    def commit(self, _: random.Random, __: int, turn: int) -> None:
        """Let a container write a file and commit."""
        keep = hostd.Function.from_name("steady", "keep")
        path = f"committed-{turn}"
        if (
            digest := self.note("volume", "commit", lambda: keep.remote(path), key=path)
        ) is not None:
            self.files[path] = digest

    # --- afterwards -----------------------------------------------------------------------------

    def read_jobs(self) -> None:
        """How each acknowledged job ended, and what every job has noted itself."""

        def outcome(job: hostd.Job) -> dict[str, Any]:
            info = job.wait(RESULT_S)
            with tempfile.TemporaryDirectory() as directory:
                job.download(directory)
                files = [each.read_text().strip() for each in Path(directory).iterdir()]
            attempts = [
                (each["host"], each["outcome"], each["reason"]) for each in info["attempts"]
            ]
            return {"state": info["state"], "files": files, "attempts": attempts}

        for name, job_id in self.jobs.items():
            if job_id is not None:
                job = hostd.Job.from_id(job_id)
                self.read("job", "wait", lambda job=job: outcome(job), key=name, value=job_id)
        for path in self._shared.glob("job-*"):
            self.note("runs", "read", path.read_text().split, key=path.name)

    def read_all(self) -> None:
        """What was acknowledged, through each host."""
        queue = hostd.Queue.from_name("items", create_if_missing=True)
        while self.note("queue", "take", lambda: queue.get(block=False)) is not None:
            pass
        for url in os.environ["HOSTD_URL"].split(","):
            client = Client(url=url, token=os.environ["HOSTD_TOKEN"], ca=os.environ["HOSTD_CA"])
            for call_id, value in self.spawned.items():
                call = hostd.FunctionCall.from_id(call_id, client)
                self.read("result", url, lambda call=call: list(call.iter()), value=value)
            volume = hostd.Volume.from_name("kept", client=client)
            for path, digest in self.files.items():

                def read(path: str = path) -> str:
                    return hashlib.sha256(b"".join(volume.read_file(path))).hexdigest()  # noqa: B023

                self.read("file", url, read, key=path, value=digest)


def prepare() -> None:
    """Publish what the load calls."""
    steady.app.deploy()


if __name__ == "__main__":
    image_choice.DEBIAN_PYTHON = image_choice.OWN_PYTHON  # The lab has the mark own_python.
    prepare()
    print("ready", flush=True)
    Load(int(sys.argv[1]), sys.argv[2], float(sys.argv[3]), Path(sys.argv[4])).run()
