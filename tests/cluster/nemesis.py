"""Faults of whole hosts, drawn from a seed: what is killed, stopped, cut off, filled or skewed, and when."""

from __future__ import annotations

import random
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext

from hostd.log import get_logger
from tests.cluster.jobs import only_open
from tests.cluster.lab import Lab, wait_for
from tests.daemon_process import DaemonProcess
from tests.etcd import Etcd, EtcdMember
from tests.support.returning_hosts import given_up, wait_for_last_saves

log = get_logger(__name__)

HURT_S = (1.0, 6.0)
QUIET_S = (0.5, 3.0)
"""Between two faults: hosts need not have caught up, so that some faults hit weak clusters."""
SKEW_S = 3_600
TRAINER = """write() { echo $1 | tee model.tmp >/v/model.tmp; mv model.tmp model; mv /v/model.tmp /v/model; }
if [ $HOSTD_ATTEMPT = 1 ]; then while sleep 1; do write stale-$((n += 1)); done; else write final; fi"""


class Nemesis:
    """Hurts one cluster. The same seed hurts the same hosts in the same way."""

    def __init__(self, lab: Lab, seed: int) -> None:
        self._lab = lab
        self._chance = random.Random(seed)
        self.done: list[str] = []
        """What it did, for who has to find out what went wrong."""
        self._faults: list[Callable[[int], AbstractContextManager[None]]] = [
            self.kill,
            self.stop,
            self.cut,
            self.deafen,
            self.kill_all,
            self.fill_disk,
            self.set_clock,
            self.wipe_store,
        ]
        if lab.etcd is not None:  # Its members share the faults of their hosts' network.
            self._faults += [self.kill_etcd, self.stop_etcd, self.kill_all_etcd, self.compact_etcd]

    def run(self, seconds: float) -> None:
        """One fault after the other, each kind once before any comes again."""
        begin = time.monotonic()
        left: list[Callable[[int], AbstractContextManager[None]]] = []
        while time.monotonic() < begin + seconds:
            if not left:
                left = self._chance.sample(self._faults, len(self._faults))
            fault, aim = left.pop(), self._chance.random()
            hurt_s, quiet_s = self._chance.uniform(*HURT_S), self._chance.uniform(*QUIET_S)
            victim = self._choose(aim)
            self.done.append(
                f"{time.monotonic():.1f}: {fault.__name__} host {victim} for {hurt_s:.1f} s"
            )
            with fault(victim), self._second_fault(victim):
                time.sleep(hurt_s)
            time.sleep(quiet_s)

    def give_up_and_bring_back(self) -> dict[str, str]:
        """Let a job finish elsewhere while its first attempt runs on, and return its models."""
        lab, victim = self._lab, self._choose(self._chance.random())
        host = self._host(victim)
        self.done.append(f"{time.monotonic():.1f}: give up host {victim}")

        def ask(asked: DaemonProcess, *words: str) -> str:
            return asked.hostctl("-q", *words).stdout.strip()

        ask(host, "volume", "create", "returns")
        with only_open(lab, host):
            options = "--no-files", "--cpu", "0.01", "--volume", "returns:/v"
            job = ask(host, "submit", *options, "--", "sh", "-c", TRAINER)
            wait_for("a first model", lambda: ask(host, "volume", "get", "returns", "model", "-"))
        route = f"/api/v1/jobs/{job}"
        (first,) = host.client().request("GET", route)["attempts"]
        with given_up(lab, victim) as other:
            wait_for("the job's end", lambda: other.client().request("GET", route)["ended_at_us"])
        wait_for_last_saves(host, first["container_id"])
        own = b"".join(other.client().chunks("GET", f"{route}/files/content?path=model"))
        return {
            "volume": ask(other, "volume", "get", "returns", "model", "-"),
            "directory": own.decode().strip(),
        }

    def _second_fault(self, victim: int) -> AbstractContextManager[None]:
        """Five hosts bear two at once: the next host is cut off meanwhile."""
        count = len(self._lab.hosts)
        return self.cut(victim % count + 1) if count >= 5 else nullcontext()

    def _choose(self, aim: float) -> int:
        """The leader in half of all cases, else one of the others."""
        leader = self._lab.hosts.index(self._lab.leader()) + 1
        others = [n for n in range(1, len(self._lab.hosts) + 1) if n != leader]
        return leader if aim < 0.5 else others[int((aim - 0.5) * 2 * len(others))]

    def _host(self, number: int) -> DaemonProcess:
        return self._lab.hosts[number - 1]

    @contextmanager
    def kill(self, number: int) -> Iterator[None]:
        """kill -9; what the daemon started stays."""
        self._host(number).kill9()
        yield
        self._host(number).start()

    @contextmanager
    def kill_all(self, _: int) -> Iterator[None]:
        """Everybody at the same moment."""
        processes = [host.process for host in self._lab.hosts if host.process is not None]
        for process in processes:
            process.send_signal(signal.SIGKILL)
        for process in processes:
            process.wait(30)
        with ThreadPoolExecutor(len(self._lab.hosts)) as pool:
            list(pool.map(DaemonProcess.start, self._lab.hosts))
        yield

    @contextmanager
    def stop(self, number: int) -> Iterator[None]:
        """A host that does nothing for a while, and does not know it."""
        process = self._host(number).process
        assert process is not None
        process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            process.send_signal(signal.SIGCONT)

    @contextmanager
    def cut(self, number: int) -> Iterator[None]:
        """No network."""
        self._lab.cut(number)
        yield
        self._lab.heal()

    @contextmanager
    def deafen(self, number: int) -> Iterator[None]:
        """It is heard and hears nobody."""
        self._lab.deafen(number)
        yield
        self._lab.heal()

    @contextmanager
    def fill_disk(self, _: int) -> Iterator[None]:
        """No space on the host whose disk is small."""
        self._lab.fill_disk()
        yield
        self._lab.free_disk()
        revive(self._lab)

    @contextmanager
    def wipe_store(self, number: int) -> Iterator[None]:
        """A host loses all of its content, as soon as ``cluster check`` says that one may."""
        self._lab.wait_for_copies()
        self._host(number).kill9()
        self._lab.wipe_store(self._host(number))
        self._host(number).start()
        yield

    @contextmanager
    def set_clock(self, number: int) -> Iterator[None]:
        """It is an hour later there, or earlier."""
        self._lab.set_clock(number, self._chance.choice((-SKEW_S, SKEW_S)))
        yield
        self._lab.set_clock(number, 0)

    @property
    def _etcd(self) -> Etcd:
        assert self._lab.etcd is not None
        return self._lab.etcd

    def _etcd_member(self, number: int) -> EtcdMember:
        """The one that a host asks first."""
        return self._etcd.members[(number - 1) % len(self._etcd.members)]

    @contextmanager
    def kill_etcd(self, number: int) -> Iterator[None]:
        """kill -9 of a member of etcd."""
        self._etcd_member(number).kill()
        yield
        self._etcd_member(number).start()

    @contextmanager
    def stop_etcd(self, number: int) -> Iterator[None]:
        """A member of etcd takes connections and says nothing; later it does what it was asked."""
        with self._etcd_member(number).stopped():
            yield

    @contextmanager
    def kill_all_etcd(self, _: int) -> Iterator[None]:
        """No etcd at all."""
        self._etcd.kill()
        yield
        self._etcd.start()

    @contextmanager
    def compact_etcd(self, number: int) -> Iterator[None]:
        """etcd forgets all its history while a host is stopped."""
        with self.stop(number):
            yield
            self._etcd.compact()


def revive(lab: Lab) -> None:
    """Start daemons that have ended by themselves, as systemd would."""
    for host in lab.hosts:
        if not host.is_running:
            host.start()


def settle(lab: Lab) -> None:
    """Wait until all hosts are back."""
    lab.heal()
    revive(lab)
    wait_for("all hosts are back", lambda: all(map(lab.is_whole, lab.hosts)))
