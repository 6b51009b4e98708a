"""Faults that slow hosts down without ending them, and the people who work meanwhile."""

import contextlib
import itertools
import math
import os
import random
import re
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from tests.cluster.lab import wait_for
from tests.support.rude_bucket import FAULTS, RudeBucket
from tests.support.slow_disks import FAILING, FOREVER_S, SlowSyncs, hung_mount
from tests.support.small_lab import SmallLab

FRAIL = 3
"""Only this host's disk fails. Its daemon then restarts, so no session runs on it or through it."""
COMMAND_S = 900
DISK_ERROR = re.compile("Input/output error|disk I/O error")
LASTING = "echo start >>/s/{0}; until [ -e /s/end ]; do date | tee now; sleep 2; done"


class SlowLab(SmallLab):
    """Three hosts with the product's own time limits, a NAS, and a bucket that counts as a copy."""

    def __init__(self, engine):
        super().__init__(3, engine=engine)
        self.syncs = SlowSyncs(self.work, self.hosts)
        self.nas = self.work / "nas"
        self.nas.mkdir()
        self.failing_until_s = 0
        self._services = contextlib.ExitStack()
        for host in self.hosts:
            host.time_scale = 1
            host.settings["runtime.host_directories"] = f"{self.shared},{self.nas}"

    def _connect(self):
        super()._connect()
        self.bucket = self._services.enter_context(RudeBucket.beside(self))
        self.bucket.give_to(self.hosts, owns=False)

    def __exit__(self, *_):
        with self._services:
            super().__exit__()


class SlowNemesis:
    """Plays rounds in which each fault comes once, in an order that the seed decides."""

    def __init__(self, lab, seed, stalls_s):
        self._lab = lab
        self._chance = random.Random(seed)
        self.done = []
        victims = ("leader", "follower", "all")
        other_s = min(max(stalls_s), 40)
        self._faults = [
            *((f"stall {who}", s, partial(self._stall, who)) for s in stalls_s for who in victims),
            *((f"bucket {how}", other_s / 2, partial(lab.bucket.being, how)) for how in FAULTS),
            ("hung mount", other_s, partial(hung_mount, lab.nas)),
            ("failing disk", 3, self._fail),
        ]

    def run(self, seconds, is_broken):
        """Play one whole round, and go on until the time is over."""
        until_s = time.monotonic() + seconds
        for played in itertools.count():
            for name, hurt_s, fault in self._chance.sample(self._faults, len(self._faults)):
                if is_broken() or (played and time.monotonic() > until_s):
                    return
                with fault():
                    self.done.append(f"{time.strftime('%X')} {name} for {hurt_s} s")
                    time.sleep(hurt_s)
                time.sleep(self._chance.uniform(0, min(hurt_s, 20)))

    def _stall(self, who):
        leader = self._lab.leader()
        follower = self._chance.choice([each for each in self._lab.hosts if each is not leader])
        victims = {"leader": [leader], "follower": [follower], "all": self._lab.hosts}
        return self._lab.syncs.taking(FOREVER_S, *victims[who])

    @contextlib.contextmanager
    def _fail(self):
        host = self._lab.host(FRAIL)

        def started_at_us():
            if not host.is_running:
                host.start()  # As systemd does.
            return host.client().request("GET", "/api/v1/status")["started_at_us"]

        before = wait_for("the host answers", started_at_us)
        self._lab.failing_until_s = math.inf
        with self._lab.syncs.taking(FAILING, host):
            yield
            wait_for("the state fails", partial(self._has_failed_state, host))
        wait_for("the daemon's restart", lambda: started_at_us() != before)
        self._lab.failing_until_s = time.monotonic()

    def _has_failed_state(self, host):
        self._lab.api("PATCH", f"/hosts/{self._lab.id(1)}", {"labels": {"written": "yes"}})
        return not host.is_running or host.client().request("GET", "/healthz")["status"] != "ok"


class People:
    """Sessions and jobs that last through all faults, and commands in between. None is repeated."""

    def __init__(self, lab, pause_s):
        self._lab = lab
        self._pause_s = pause_s
        self._is_over = threading.Event()
        self._sessions = {}
        self._jobs = {}
        self._acknowledged = []
        self._mount = ("--host-dir", f"{lab.shared}:/s")
        self._env = {"HOME": str(lab.work)}
        self.counts = Counter()
        self.problems = []

    @contextlib.contextmanager
    def working(self):
        with ThreadPoolExecutor(4) as pool, contextlib.ExitStack() as sessions:
            self._begin(sessions)
            steps = (self._job, self._job_on_nas, self._transfer, self._build)
            loops = [pool.submit(self._repeat, step) for step in steps]
            try:
                yield
            finally:
                self._is_over.set()
                (self._lab.shared / "end").touch()
            for loop in loops:
                loop.result()
            self._check_ends()

    def _begin(self, sessions):
        lab = self._lab
        lab.ctl("volume", "create", "data")
        for number in (1, 2, 3):
            name = f"lasting-{number}"
            self._jobs[name] = lab.job(number, LASTING.format(name), *self._mount).strip()
        for number, door in ((1, 2), (2, 1)):
            dev = f"dev{number}"
            place = ("--image", "box", "--host", lab.id(number), *self._mount)
            lab.ctl("workspace", "create", dev, *place)
            for words in (("ssh", dev), ("exec", dev, "--", "sh", "-c")):
                name = f"{words[0]}-{dev}"
                session = subprocess.Popen(
                    [sys.executable, "-m", "hostd.cli", *words, LASTING.format(name)],
                    env=lab.host(door).environ | self._env,
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.PIPE,
                    text=True,
                )
                self._sessions[name] = sessions.enter_context(session)
                sessions.callback(session.kill)
                wait_for(name, (lab.shared / name).exists)
        for name in self._jobs:
            wait_for(name, (lab.shared / name).exists)

    def _repeat(self, step):
        for turn in itertools.count():
            began = time.strftime("%X")
            began_s = time.monotonic()
            try:
                step(turn)
            except (AssertionError, subprocess.TimeoutExpired) as error:
                # Work that writes to the failing disk itself may fail, if it says so.
                if began_s < self._lab.failing_until_s and DISK_ERROR.search(str(error)):
                    self.counts["failed on the failing disk"] += 1
                else:
                    self.problems.append(f"{began} to {time.strftime('%X')}: {error}")
            self.counts[step.__name__[1:]] += 1
            if self._is_over.wait(self._pause_s):
                return

    def _ctl(self, turn, *words):
        host = self._lab.host(1 + turn % 2)
        done = host.hostctl(*words, cwd=self._lab.work, env=self._env, timeout_s=COMMAND_S)
        assert done.returncode == 0, f"{' '.join(words)}: {done.stderr[-1_000:]}"

    def _job(self, turn, prefix="job", *options):
        name = f"{prefix}-{turn}"
        place = ("--no-files", "--image", "box", "--cpu", "0.1", "--name", name, *self._mount)
        script = f"echo start >>/s/{name}; sleep 3; seq 5000 | sed s/^/{name}/ >result"
        self._ctl(turn, "submit", "--wait", *place, *options, "--", "sh", "-c", script)
        self._ctl(turn + 1, "job", "get", name, "--to", name)
        assert (self._lab.work / name / "result").read_text().endswith(f"{name}5000\n"), name

    def _job_on_nas(self, turn):
        self._job(turn, "nas", "--host-dir", f"{self._lab.nas}:/nas")

    def _transfer(self, turn):
        sent = self._lab.work / f"file-{turn}"
        sent.write_bytes(os.urandom(300_000))
        self._ctl(turn, "volume", "put", "data", sent.name)
        self._acknowledged.append(sent)

    def _build(self, turn):
        context = self._lab.work / f"context-{turn}"
        context.mkdir()
        (context / "Dockerfile").write_text(f"FROM box\nRUN sleep 8; echo {turn} >/turn\n")
        self._ctl(turn, "build", context.name)

    def _check_ends(self):
        lab = self._lab
        for name, session in self._sessions.items():
            said = session.communicate(timeout=COMMAND_S)[1]
            if session.returncode:
                self.problems.append(f"{name} ended with {session.returncode}: {said}")
        for name, job in self._jobs.items():
            if lab.try_ctl("attach", job).returncode:
                self.problems.append(f"{name} has failed: {lab.try_ctl('explain', job).stdout}")
        for starts in lab.shared.glob("*-*"):
            if starts.read_text() != "start\n":
                self.problems.append(f"{starts.name} ran more than once")
        lab.ctl("volume", "get", "data", "/", "back")
        back = {each.name: each.read_bytes() for each in (lab.work / "back").rglob("file-*")}
        for sent in self._acknowledged:
            if back.get(sent.name) != sent.read_bytes():
                self.problems.append(f"{sent.name} is not in the volume")
