"""The wiring of the scheduler: the one queue and ledger, and the monitor of the hosts."""

from __future__ import annotations

from dataclasses import replace

from hostd.assembly.host import Host
from hostd.assembly.state import State
from hostd.ids import ImageId
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.scheduler.staging import Stager


class Scheduling:
    """The parts that place work. They decide on the leader, and are idle on other hosts."""

    def __init__(self, state: State, host: Host) -> None:
        config, clock = state.config, state.clock
        self.allocator = Allocator(
            clock,
            preempt_after_s=config.limits.preempt_after_s,
            spare_after_s=config.limits.spare_after_s,
            data_wait_s=config.limits.data_wait_s,
        )

        def follow_limits() -> None:
            rules = replace(
                self.allocator.rules,
                preempt_after_s=config.limits.preempt_after_s,
                spare_after_s=config.limits.spare_after_s,
                data_wait_s=config.limits.data_wait_s,
            )
            self.allocator.set_rules(rules)

        state.settings.listeners.append(follow_limits)
        self.monitor = HostMonitor(
            self.allocator,
            state.cluster,
            clock,
            report_here=host.reporter.report,
            is_paused=lambda: state.store.policy.is_paused,
        )

        async def newest(volume_id: str) -> ImageId | None:
            row = await state.store.volumes.latest(volume_id)
            return None if row is None or volume_id in self.allocator.live_volumes else row.image_id

        self.stager = Stager(self.allocator, state.cluster, clock, newest)
        self.allocator.volume_wait_of = self.monitor.volume_wait_of
        host.reporter.hear_leader = self.monitor.hear_leader
        state.cluster.hosts_changed = self.monitor.update
