"""A lab with cloud pools under virtual time: the real controller, scheduler and commands.

Only the cloud, the instances and the jobs are played. Each effect of the leader passes
``Leader.step``, before and after, where the leader may be killed. The laws are checked meanwhile.
"""

import asyncio
import contextlib
import inspect
import itertools
import json
import math
import random
import sys
from collections import Counter
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from unittest import mock

from msgspec import UNSET

from hostd import errors
from hostd.cloud.bootstrap.boot import BootError
from hostd.cloud.controller import cloud_controller
from hostd.cloud.controller.cloud_books import Books
from hostd.cloud.controller.cloud_controller import Controller
from hostd.cloud.controller.cloud_parts import Parts
from hostd.model.cloud import MachineType, Offer, Pool
from hostd.scheduler import cloud_demand
from hostd.scheduler.ledger import Placement
from hostd.scheduler.loop import Allocator
from hostd.scheduler.pools import machine_of
from hostd.scheduler.request import AllocationRequest, CloudWish, Demand
from hostd.scheduler.resources import Resources
from hostd.store import domains
from hostd.store.change import Reject
from hostd.store.cloud import cloud_state as cloud
from hostd.store.cloud.cloud_records import CloudRecords
from hostd.store.cloud.cloud_spending import DAY_US, date_of
from hostd.store.engine import deferred_deletions
from tests.fakes.unlike_hosts import host
from tests.sim.cloud_provider import SimCloud
from tests.sim.virtual_loop import VirtualLoop
from tests.support.databases import in_memory

SLOTS = Resources(containers=100, sandboxes=100, shells=10, starts=100)
NOON_US = 20_800 * DAY_US + DAY_US // 2
TYPES = {"small": (0.2, 4, 0), "large": (0.8, 16, 0), "gpu": (1.0, 4, 1), "gpu4": (5.0, 16, 4)}
"""Price, cores and GPUs."""
TYPES |= {"gpu80": (3.0, 8, 1), "nvme": (0.22, 4, 0)}
ROWLESS_S = 120
CENT = 1e-4
"""Of slack for rounding; a hundredth of one."""


class ViolationError(AssertionError):
    """A law is broken."""


def require(holds, law):
    if not holds:
        raise ViolationError(law)


def pool_of(name="p", types=("small", "gpu"), **fields):
    fields = {"provider": "aws", "region": "us-east-1", "max": 3, "budget_day": 100.0, **fields}
    return Pool(name=name, types=tuple(MachineType(name=each) for each in types), **fields)


def offers_of(pool):
    return tuple(
        Offer(
            type=each.name,
            zone=zone,
            is_spot=pool.is_spot,
            price=each.price or price,
            cpu=cpu,
            memory_mib=cpu * 4_096,
            gpu_model="L4" if gpus else "",
            gpus=gpus,
            gpu_memory_mib=81_920 if each.name == "gpu80" else 24_000 if gpus else 0,
            local_disk_gib=900 if each.name == "nvme" else UNSET,
            image="image",
            is_baked=True,
        )
        for each in pool.types
        for price, cpu, gpus in [TYPES[each.name]]
        for zone in pool.zones or ("a", "b")
    )


@dataclass(eq=False)
class Job:
    """It keeps its progress when it is preempted, and loses the attempt's with its host."""

    request: AllocationRequest
    left_s: float
    submitted_s: float
    first_s: float = math.inf
    started_s: float = 0
    placement: Placement | None = None
    timer: asyncio.TimerHandle | None = None
    ends: list[tuple[str, str]] = field(default_factory=list)
    """Of each attempt: its host and outcome."""


class Mortal:
    """An object of the world, as one leader uses it."""

    def __init__(self, leader, target):
        self._leader, self._target = leader, target

    def __getattr__(self, name):
        found, step = getattr(self._target, name), self._leader.step

        async def effect(*arguments):
            step()
            answer = await found(*arguments)
            step()
            return answer

        self.__dict__[name] = effect if inspect.iscoroutinefunction(found) else found
        return self.__dict__[name]


class Leader:
    """All that is lost with a leader."""

    def __init__(self, world):
        self.world, self.is_dead = world, False
        self.allocator, mortal = Allocator(world.loop), Mortal(self, world)
        parts = Parts(
            books=Books(mortal, world.loop),
            lab=mortal,
            boot=mortal,
            allocator=self.allocator,
            clock=world.loop,
        )
        self.controller = Controller(parts, SLOTS, tick_s=world.tick_s)
        self.task = world.loop.create_task(self._lead())

    async def _lead(self):
        await self.controller.books.read()
        self.controller.changed()
        self.world.restore(self)
        await self.controller.run()

    def step(self):
        world = self.world
        if not self.is_dead:
            world.steps += 1
            if world.steps == world.kill_at or world.happens(world.kills):
                world.kill_leader(world.chance.uniform(1, 20))
        if self.is_dead:
            raise asyncio.CancelledError


class World:
    """``State``, ``Lab`` and ``Boot`` for its leaders."""

    def __init__(self, seed=0, *, lab=None, tick_s=1.0, begin_us=NOON_US, is_like_gce=False):
        self.chance, self.loop = random.Random(seed), VirtualLoop(begin_us)
        self.tick_s, self.begin_us = tick_s, begin_us
        self.faults = self.kills = 0.0
        """A factor on the chances of all faults; the chance of a kill at each step."""
        self.steps = self.kill_at = 0
        self.boot_s = lambda: 30.0
        self.db = in_memory(isolation_level=None)
        self.db.executescript(cloud.TABLES + deferred_deletions.TABLES)
        self.cloud = CloudRecords(self)
        self.lab = [host("lab", "NVIDIA L4", cpu=4.0, is_leader=True)] if lab is None else lab
        self.region = SimCloud(self, is_like_gce=is_like_gce)
        self.pools, self.most = {}, Counter()
        self.guests, self.removed, self.saving = {}, set(), set()
        self.upgrading = set()
        self.jobs, self.events, self.bugs = {}, [], []
        self.alerts, self.sent, self.volumes = [], Counter(), {}
        self.link_bytes_per_s = 12.5e6
        self.findings = ()
        self.leader = self.allocator = None
        self.is_lab_gone = False
        self._unwanted_s = Counter()
        self._numbers = itertools.count(1)
        self._hosts = {}

    def happens(self, chance):
        return self.faults > 0 and self.chance.random() < chance * self.faults

    # --- running it ------------------------------------------------------------------------------

    def run(self, story):
        """Play a coroutine function of the world."""

        async def main():
            self.new_leader()
            try:
                await story(self)
            finally:
                self.is_lab_gone = True
                self.kill_leader(0)
                await asyncio.sleep(0.001)

        log = SimpleNamespace(warning=lambda *_, **__: None, exception=self._note_bug)
        passes = itertools.count()  # A forecast may take 200.
        time = SimpleNamespace(thread_time=lambda: next(passes) * cloud_demand.WORK_S_MAX / 200)
        self.loop.set_exception_handler(lambda _, context: self.bugs.append(context))
        with (
            mock.patch.object(cloud_controller, "log", log),
            mock.patch.object(cloud_demand, "time", time),
            contextlib.closing(self.loop),
        ):
            self.loop.run_until_complete(main())
        return self

    def _note_bug(self, *_, **__):
        self.bugs.append(sys.exception())

    async def wait(self, seconds, until=lambda: False):
        """Let time pass, and check the laws; whether the condition came true."""
        end_s = self.loop.time() + seconds
        while not until():
            if (step_s := min(self.tick_s, end_s - self.loop.time())) <= 1e-6:
                return False
            await asyncio.sleep(step_s)
            self.region.advance()
            self._report()
            self._check(step_s)
        return True

    def new_leader(self):
        if self.leader is None and not self.is_lab_gone:
            self.leader = Leader(self)

    def kill_leader(self, next_in_s):
        leader, self.leader, self.allocator = self.leader, None, None
        if leader is not None:
            leader.is_dead = True
            leader.task.cancel()
            leader.allocator.reset()
            self.loop.call_later(next_in_s, self.new_leader)

    # --- the state -------------------------------------------------------------------------------

    async def rows(self, sql, parameters=()):
        return self.db.execute(sql, tuple(parameters)).fetchall()

    def apply(self, command):
        try:
            return domains.apply(self.db, 1, domains.decode(domains.encode(command)))
        except Reject as reject:
            raise reject.error from None

    async def propose(self, command):
        if self.happens(0.01):
            raise errors.TimeoutError("no majority", certain=True)
        answer = self.apply(command)
        if self.happens(0.01):
            raise errors.TimeoutError("not confirmed", certain=False)
        return answer

    async def barrier(self):
        pass

    def operate(self, kind, **fields):
        """An administrator's command."""
        self.apply(kind(at_us=self.loop.wall_us(), **fields))
        if self.leader is not None:
            self.leader.controller.books.is_stale = True

    def put(self, pool):
        self.operate(
            cloud.PutPool, pool=pool, offers=offers_of(pool), is_new=pool.name not in self.pools
        )
        self.pools[pool.name] = pool
        self.most[pool.name] = max(self.most[pool.name], pool.max)

    def launches(self, *, gone=False):
        query = f"SELECT record FROM cloud_launches WHERE {gone} OR gone_at_us = 0 ORDER BY id"
        return [cloud.decode_launch(row[0]) for row in self.db.execute(query)]

    # --- Lab -------------------------------------------------------------------------------------

    async def cluster_id(self):
        return "cl-sim"

    async def provider(self, pool):
        async def offers():
            await asyncio.sleep(0.2)
            return offers_of(pool)

        provider = Mortal(self.leader, self.region)
        provider.offers = offers
        return provider

    seal, unseal = staticmethod(json.dumps), staticmethod(json.loads)

    async def drain_host(self, host_id, reason, until_us):
        pass

    async def preempt(self, host_id, reason, owner=None):
        for job in self._on(host_id) if self._is_up(host_id) else ():
            if owner in (None, job.request.owner):
                job.left_s -= self.loop.time() - job.started_s
                self._end(job, f"preempted: {reason}")

    def has_removed(self, host_id):
        return host_id in self.removed

    def awaits_upgrade(self, host_id):
        return host_id in self.upgrading

    def is_saving(self, host_id):
        return host_id in self.saving

    async def is_settled(self, host_id):
        return self._is_up(host_id) and not self._on(host_id) and host_id not in self.saving

    async def remove_host(self, host_id, reason):
        if self.guests.pop(host_id, None) is not None:
            self.removed.add(host_id)
            for job in self._on(host_id):
                self._end(job, f"lost: {reason}")
            self.allocator.remove_host(host_id)

    def sent_to_lab_bytes(self, host_id):
        return self.sent[host_id]

    async def volume_bytes(self, volume):
        return self.volumes[volume.volume_id]

    async def alert(self, pool, kind, text):
        self.alerts.append(text)

    def event(self, action, target):
        self.events.append(action)

    # --- Boot ------------------------------------------------------------------------------------

    def check(self, offers):
        return self.findings

    def new_keys(self):
        return f"key-{next(self._numbers)}"

    def user_data(self, keys, *, ssh_port, lease_s):
        return f"{keys} {lease_s}"

    async def bootstrap(self, target, on_step):
        machine = next(e for e in self.region.machines if e.request.id == target.launch_id)
        on_step("sshd")
        await asyncio.sleep(max(machine.boots_s - self.loop.time(), 0))
        if machine.is_cut_off or machine not in self.region.running():
            await asyncio.sleep(1e6)
        on_step("self_test")
        await asyncio.sleep(10)
        if machine.is_broken or target.host_id in self.removed:
            raise BootError("no GPU was found")
        require(machine.request.user_data.startswith(target.keys), "the keys are the launch's")
        machine.host_id, self.guests[target.host_id] = target.host_id, machine
        self._report()

    async def measure_link(self, target):
        return self.link_bytes_per_s

    def _is_up(self, host_id):
        machine = self.guests.get(host_id)
        return bool(machine) and not machine.is_cut_off and machine.off_s > self.loop.time()

    async def renew(self, host_id, lease_s):
        await asyncio.sleep(0.05)
        self.region.advance()
        if not self._is_up(host_id) or self.happens(0.03):
            raise errors.ConnectionError("not connected")
        self.guests[host_id].lease_s = self.loop.time() + lease_s
        if self.happens(0.03):
            raise errors.TimeoutError("no answer")

    async def notice(self, host_id, provider):
        if not self._is_up(host_id):
            raise errors.ConnectionError("not connected")
        return self.region.notice(self.guests[host_id])

    # --- hosts and jobs --------------------------------------------------------------------------

    def _report(self):
        for host_id, machine in self.guests.items() if self.allocator else ():
            is_up = self._is_up(host_id) and host_id not in self.upgrading
            if self._hosts.get(host_id) != is_up:
                self._hosts[host_id], request = is_up, machine.request
                made = machine_of(self.pools[request.pool], request.offer, SLOTS, 0.9).host
                closed = "" if is_up else "not connected"
                self.allocator.set_host(
                    replace(made, id=host_id, name=request.id, closed=closed, is_reachable=is_up)
                )

    def restore(self, leader):
        self.allocator, self._hosts = leader.allocator, {}
        for each in self.lab:
            self.allocator.set_host(each)
        self._report()
        for name, job in self.jobs.items():
            if job.placement is not None:
                age_us = round((self.loop.time() - job.started_s) * 1e6)
                self.allocator.adopt(name, job.request, job.placement, age_us=age_us)
            elif job.left_s:
                self.allocator.submit(job.request, self._start)

    def submit(self, run_s, *, cpu=1.0, gpus=0, cloud="auto", owner="ada", name="", **fields):
        key = f"job{next(self._numbers)}"
        request = AllocationRequest(
            id=key,
            kind="job",
            owner=owner,
            name=name or key,
            submitted_at_us=self.loop.wall_us(),
            demand=Demand(cpu=cpu, gpu=(f"ANY:{gpus}",) if gpus else ()),
            cloud=CloudWish(cloud),
            **{"time_limit_s": 86_400.0, **fields},
        )
        job = self.jobs[key] = Job(request, run_s, self.loop.time())
        if self.allocator is not None:
            self.allocator.submit(request, self._start)
        return job

    def why(self, job):
        return self.allocator.waiting(job.request.id).reason

    def _start(self, start):
        job, (placement,) = self.jobs[start.request.id], start.placements
        machine, wish = self.guests.get(placement.host_id), job.request.cloud.cloud
        require(wish != ("never" if machine else "only"), "work runs where it may")
        if machine is not None:
            users = self.pools[machine.request.pool].users
            require(not users or job.request.owner in users, "a pool is for its users")
        self.allocator.take(job.request.id, start.request, placement)
        job.placement, job.started_s = placement, self.loop.time()
        job.first_s = min(job.first_s, job.started_s)
        job.timer = self.loop.call_later(job.left_s, self._finish, job)

    def _on(self, host_id):
        return [e for e in self.jobs.values() if e.placement and e.placement.host_id == host_id]

    def _finish(self, job):
        host_id = job.placement.host_id
        if host_id not in self.guests or self._is_up(host_id):
            job.left_s = 0
            self._end(job, "succeeded")
        else:
            job.timer = self.loop.call_later(self.tick_s, self._finish, job)

    def _end(self, job, outcome):
        job.timer.cancel()
        job.ends.append((job.placement.host_id, outcome))
        job.placement, allocator = None, self.allocator
        if outcome != "succeeded":
            job.left_s = max(job.left_s, 1)
        if allocator is not None:
            if outcome == "succeeded":
                allocator.finished(job.request.id)
            allocator.release(job.request.id)
            if job.left_s:
                allocator.submit(job.request, self._start)

    def cancel_all(self):
        for key, job in self.jobs.items():
            job.left_s = 0
            if job.placement is not None:
                self._end(job, "succeeded")
            elif self.allocator is not None:
                self.allocator.withdraw(key)

    # --- the laws --------------------------------------------------------------------------------

    def _live(self):
        """The phase of each launch that is not gone."""
        query = (
            "SELECT id, json_extract(record, '$.phase') FROM cloud_launches WHERE NOT gone_at_us"
        )
        return dict(self.db.execute(query))

    def before_making(self, request):
        machines = self.region.machines
        ours = [e for e in self.region.running() if e.request.pool == request.pool]
        for holds, law in (
            (request.id in self._live(), "the row comes before the call"),
            (all(e.request.id != request.id for e in machines), "at most one instance a row"),
            (sum(not e.is_stray for e in ours) < self.most[request.pool], "max holds"),
        ):
            if not holds:
                self.bugs.append(ViolationError(law))

    def _check(self, passed_s):
        for bug in self.bugs:
            raise bug if isinstance(bug, BaseException) else bug["exception"]
        if self.leader is not None:
            if self.leader.task.done():
                self.leader.task.result()
            self.leader.allocator._timers.check()
        live, region = self._live(), self.region
        can_act = self.leader is not None and not (region.is_down or region.refuses_terminate)
        for each in region.machines:
            phase = live.get(each.request.id)
            if each.ending_s == math.inf and phase in (None, "terminating"):
                require(phase or each.is_stray, "a row is gone only when its instance is")
                is_seen = self.loop.time() > each.listed_s and self._has_pool()
                self._unwanted_s[each] += passed_s * (can_act and is_seen)
                require(self._unwanted_s[each] <= ROWLESS_S, "no instance is unwanted for 2 min")

    def _has_pool(self):
        return self.db.execute("SELECT count(*) FROM cloud_pools").fetchone()[0] > 0

    def bill(self):
        """What the cloud charges so far, by pool and day."""
        bill = Counter()
        for each in self.region.machines:
            at_us = self.begin_us + each.made_s * 1e6
            end_us = self.begin_us + min(each.off_s, self.loop.time()) * 1e6
            while at_us < end_us and not each.is_stray:
                day = int(at_us // DAY_US)
                until_us = min(end_us, (day + 1) * DAY_US)
                bill[each.request.pool, day] += (
                    each.request.offer.price * (until_us - at_us) / 3.6e9
                )
                at_us = until_us
        return bill

    def booked(self):
        return {row[:3]: row[3] for row in self.db.execute("SELECT * FROM cloud_spending")}

    def check_money(self):
        booked, months = self.booked(), Counter()
        for (name, day), dollars in self.bill().items():
            require(dollars <= booked.get((name, "", day), 0) + CENT, "the bill is in the books")
        for (name, user, day), dollars in booked.items():
            pool, key = self.pools[name], (name, user, date_of(day).month)
            months[key] += dollars
            of_day = pool.user_budget_day if user else pool.budget_day
            of_month = pool.user_budget_month if user else pool.budget_month
            require(-CENT <= dollars <= (of_day or math.inf) + CENT, "a day's budget holds")
            require(months[key] <= (of_month or math.inf) + CENT, "a month's budget holds")

    def is_clean(self):
        """No instance, disk, live row or host."""
        is_left = any(each.ending_s == math.inf for each in self.region.machines)
        return not (is_left or self.guests or self._live())
