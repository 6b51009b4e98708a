"""An allocator over hosts of different sizes, with a virtual clock and work that the test ends."""

from __future__ import annotations

import itertools
from dataclasses import replace

from hostd.ids import HostId
from hostd.model import GPU
from hostd.scheduler.ledger import Host
from hostd.scheduler.loop import Allocator
from hostd.scheduler.reclaim import Holder, Reclaimable, Stage
from hostd.scheduler.request import AllocationRequest, Constraints, Demand
from hostd.scheduler.resources import Resources
from tests.fakes.virtual_clock import VirtualClock, VirtualTimers

A100, H100 = "NVIDIA A100-SXM4-80GB", "NVIDIA H100 80GB HBM3"


def host(name, *models, cpu=8.0, memory_mib=8_000, slots=100, starts=100, **fields):
    gpus = tuple(GPU(id=f"{name}/{n}", model=model, minor=n) for n, model in enumerate(models))
    capacity = Resources(cpu, memory_mib, gpus, slots, slots, 2, 2, starts)
    fields = {"disk_mib": 1_000, "disk_free_mib": 1_000, **fields}
    return Host(id=HostId(name), name=name, capacity=capacity, **fields)


class UnlikeHosts:
    """Containers are named ``<request>.<number>``."""

    def __init__(self, *hosts):
        self.clock = VirtualClock()
        self.timers = VirtualTimers(self.clock)
        self.allocator = Allocator(self.clock, self.timers)
        self.allocator.reclaimer = self
        self.allocator.on_preempt = self.preempt
        self.ledger = self.allocator.ledger
        self.starts = []
        self.stages = {}
        """Of containers that may make way."""
        self.kept = {}
        """``min_containers`` by request."""
        self.reclaimed = []
        self._numbers = itertools.count()
        for each in hosts:
            self.allocator.set_host(each)

    def request(self, name, *, cpu=0.0, memory_mib=0, gpu=(), constraints=None, **fields):
        return AllocationRequest(
            id=name,
            name=name,
            **{"kind": "job", "owner": "ada", "submitted_at_us": self.clock.wall_us(), **fields},
            demand=Demand(cpu=cpu, memory_mib=memory_mib, gpu=tuple(gpu)),
            constraints=constraints or Constraints(),
        )

    def submit(self, name, **fields):
        self.allocator.submit(self.request(name, **fields), self.take)
        self.settle()

    def take(self, start):
        self.starts.append(start)
        for placement in start.placements:
            name = f"{start.request.id}.{next(self._numbers)}"
            self.allocator.take(name, start.request, placement)

    def containers(self, name):
        return [key for key in self.ledger.allocations if key.rpartition(".")[0] == name]

    def hosts_of(self, name):
        return [self.ledger.allocations[key].host_id for key in self.containers(name)]

    def end(self, *names):
        for key in [key for name in names for key in self.containers(name) or [name]]:
            self.stages.pop(key, None)
            self.allocator.release(key)
        self.settle()

    def mark(self, name, stage):
        self.stages.update(dict.fromkeys(self.containers(name), stage))
        self.allocator.reclaimable_changed()
        self.settle()

    def change(self, host_id, **fields):
        self.allocator.set_host(replace(self.ledger.accounts[host_id].host, **fields))
        self.settle()

    def settle(self):
        self.timers.advance(0.3)
        self.allocator.check()

    def reason(self, name):
        return self.allocator.waiting(name).reason

    @property
    def waiting(self):
        return [each.id for each in self.allocator.first_waiting(10_000)]

    def reclaimable(self):
        names = {key: key.rpartition(".")[0] for key in self.stages}
        holders = {
            name: Holder(
                request_id=name,
                ready=sum(
                    self.stages.get(key) in (Stage.IDLE, Stage.BUSY)
                    for key in self.containers(name)
                ),
                kept=self.kept.get(name, 0),
                next_input_at_us=None,
            )
            for name in names.values()
        }
        return [
            Reclaimable(stage, 0, key, holders[names[key]]) for key, stage in self.stages.items()
        ]

    def preempt(self, allocation_id, _taker):
        self.reclaimed.append(allocation_id)

    def reclaim(self, order):
        allocation_id = order.allocation_id
        was_busy = self.stages[allocation_id] is Stage.BUSY
        self.stages[allocation_id] = Stage.DRAINING if was_busy else Stage.STOPPING
        self.reclaimed.append(allocation_id)
