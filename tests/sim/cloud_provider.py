"""A cloud under virtual time that loses answers, lists late, refuses and preempts, and bills."""

import asyncio
import math
from dataclasses import dataclass

from hostd.cloud.bootstrap.boot import SWITCH_EVERY_S, Notice
from hostd.cloud.providers.provider import CloudError
from hostd.model.cloud import Instance, LaunchRequest

LAG_S_MAX, FLAP_S = 240, 30
"""Listings lack a new machine for up to so long, and then now and then for so long."""


@dataclass(eq=False)
class Machine:
    """Times are the loop's."""

    id: str
    request: LaunchRequest
    made_s: float
    listed_s: float
    """Before, listings lack it and its termination has no effect."""
    boots_s: float
    """When its user data runs."""
    lease_s: float
    """When its switch powers it off."""
    is_broken: bool = False
    off_s: float = math.inf
    """The end of its bill."""
    ending_s: float = math.inf
    notice_s: float = math.inf
    taken_s: float = math.inf
    host_id: str = ""
    is_cut_off: bool = False
    is_stray: bool = False


class SimCloud:
    """``Provider``. Like EC2 it lists what has ended; like GCE it does not, and power-off stops."""

    def __init__(self, world, *, is_like_gce):
        self.world, self.machines = world, []
        self.is_like_gce = is_like_gce
        self.refusals = []
        """For the next launches, besides those by chance."""
        self.requests = []
        self.is_down = self.refuses_terminate = False
        self._failures = 0

    def state(self, machine):
        now_s = self.world.loop.time()
        if now_s >= machine.ending_s:
            return "gone" if now_s >= machine.ending_s + 15 else "ending"
        if now_s >= machine.off_s:
            return "stopped"
        return "pending" if now_s < machine.made_s + 5 else "running"

    def advance(self):
        """What happens to machines without anybody's call."""
        now_s = self.world.loop.time()
        for each in self.machines:
            if each.off_s == math.inf and (at_s := each.lease_s + SWITCH_EVERY_S) <= now_s:
                each.off_s = at_s
                each.ending_s = math.inf if self.is_like_gce else at_s
            limit_s = each.made_s + each.request.lifetime_s if self.is_like_gce else math.inf
            if (at_s := min(each.taken_s, limit_s)) <= now_s:
                self._end(each, at_s)

    def _end(self, machine, at_s):
        machine.off_s, machine.ending_s = min(machine.off_s, at_s), min(machine.ending_s, at_s)

    def running(self):
        return [each for each in self.machines if each.off_s > self.world.loop.time()]

    def make(self, request):
        world, now_s = self.world, self.world.loop.time()
        boots_s = now_s + world.boot_s()
        machine = Machine(
            id=f"i-{len(self.machines)}",
            request=request,
            made_s=now_s,
            listed_s=now_s + world.happens(0.3) * world.chance.uniform(0, LAG_S_MAX),
            boots_s=boots_s,
            lease_s=boots_s + float(request.user_data.split()[-1]),
            is_broken=world.happens(0.1),
        )
        if request.offer.is_spot and world.happens(0.5):
            self.take_back(machine, world.chance.uniform(120, 900), notice=world.happens(0.7))
        self.machines.append(machine)
        return machine

    def take_back(self, machine, in_s, *, notice):
        machine.taken_s = self.world.loop.time() + in_s
        machine.notice_s = machine.taken_s - 120 if notice else math.inf

    def notice(self, machine):
        now_s = self.world.loop.time()
        if now_s >= machine.notice_s:
            return Notice(left_s=machine.taken_s - now_s, text="terminate")
        return None

    def _instance(self, machine):
        state, request = self.state(machine), machine.request
        return Instance(
            id=machine.id,
            launch_id=request.id,
            pool=request.pool,
            zone=request.offer.zone,
            state=state,
            public_address="192.0.2.1" if state == "running" else "",
        )

    async def _reach(self, failures):
        """At most two calls in a row fail by chance."""
        await asyncio.sleep(0.2)
        self.advance()
        self._failures = self._failures + 1 if self.world.happens(failures) else 0
        if self.is_down or 0 < self._failures <= 2:
            raise CloudError("unknown", "no answer")

    async def launch(self, request):
        world = self.world
        await self._reach(0.05)
        self.requests.append(request)
        if self.refusals or world.happens(0.2):
            kinds = ["no_capacity"] * 8 + ["throttled"] * 4 + ["quota", "setup"]
            kind = self.refusals.pop(0) if self.refusals else world.chance.choice(kinds)
            raise CloudError(kind, f"{kind} says the cloud")
        token = request.id, request.offer.zone
        machine = next(
            (e for e in self.machines if (e.request.id, e.request.offer.zone) == token), None
        )
        if machine is None:
            world.before_making(request)
            machine = self.make(request)
        elif machine.request != request:
            raise CloudError("setup", "IdempotentParameterMismatch")
        if world.happens(0.25):
            await asyncio.sleep(world.chance.uniform(0, 30))
            raise CloudError("unknown", "timed out")
        return self._instance(machine)

    async def list(self):
        await self._reach(0.1)
        now_s, world = self.world.loop.time(), self.world
        return tuple(
            self._instance(each)
            for each in self.machines
            if now_s >= each.listed_s
            and not (now_s < each.listed_s + FLAP_S and world.happens(0.2))
            and now_s < each.ending_s + (5 if self.is_like_gce else 600)
        )

    async def terminate(self, instance):
        await self._reach(0.1)
        if self.refuses_terminate:
            raise CloudError("setup", "UnauthorizedOperation")
        machine = next(each for each in self.machines if each.id == instance.id)
        if (now_s := self.world.loop.time()) >= machine.listed_s:
            self._end(machine, now_s)

    async def console(self, instance):
        await self._reach(0.1)
        return f"last words of {instance.id}"
