"""What the leader does about GPUs that fail, over the real jobs, scheduler and tables."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from hostd.config import LimitsConfig
from hostd.control.gpus import gpu_alerts
from hostd.control.gpus.gpu_suspects import Fault, find_repeats
from hostd.control.gpus.gpu_watch import GPUWatch
from hostd.control.notify.notify_messages import message_of
from hostd.model.hosts import GPUOutage, GPUSuspect
from hostd.peer.reports import HostReport
from tests.fakes.job_lab import JobLab
from tests.fakes.unlike_hosts import A100, host
from tests.state_host import with_parts

ONE = ("ANY:1",)


def later(value):
    async def answer(*_):
        return value() if callable(value) else value

    return answer


class Site(JobLab):
    """One host, whose outages the test writes, and whose driver confirms no doubted failure."""

    def __init__(self, name="one"):
        self.host = host(name, *[A100] * 4)
        super().__init__(self.host)
        self.outages, self.alerts = {}, []
        roles = {"ada": "user", "bo": "admin", "cy": "admin"}
        users = [SimpleNamespace(name=k, role=v, is_disabled=k == "cy") for k, v in roles.items()]
        self.parts = {
            "allocator": self.allocator,
            "clock": self.clock,
            "config": SimpleNamespace(limits=LimitsConfig()),
            "host_id": name,
            "monitor": self,
            "gpu_guard": self,
            "job_controller": SimpleNamespace(ready=later(lambda: self.open)),
            "history": SimpleNamespace(record_event=lambda _: None),
            "store": SimpleNamespace(
                jobs=self.records,
                job_actions=self.actions,
                users=SimpleNamespace(all=later(users)),
                notifications=self,
                propose=self.propose,
            ),
        }
        self.watch = with_parts(GPUWatch, **self.parts)

    @property
    def reports(self):
        gpus = list(self.host.capacity.gpus)
        return {self.host.id: HostReport(1, 0, 0, 0, 0, 0, gpus, gpu_outages=dict(self.outages))}

    async def refresh(self, _host_id):
        self.allocator.set_host(replace(self.host, withheld=frozenset(self.outages)))

    async def obey(self, order):
        assert order.action == "doubt"
        del self.outages[order.id]

    async def default_of(self, owner):
        return [] if owner == "api-token" else [f"{owner}@lab.example"]

    async def propose(self, alert):
        self.alerts.append(alert)

    def active(self, name):
        return [each for each in self.attempts(name) if not each.ended_at_us]

    def break_gpus(self, *attempts, names_suspects=True):
        for each in attempts:
            suspects = (GPUSuspect(container_id=each.container_id, kind="job"),) * names_suspects
            for gpu_id in each.gpus:
                self.outages[gpu_id] = GPUOutage(
                    reason="Xid 119", has_failed=True, suspects=suspects
                )

    async def look(self):
        await self.refresh(self.host.id)
        await self.watch.look()
        self.settle()

    def obey_stops(self, name):
        for each in self.active(name):
            if each.stop is not None:
                self.report(each, "interrupted")
        self.settle()

    async def fail_under(self, name, **options):
        self.break_gpus(self.active(name)[0], **options)
        await self.look()
        self.obey_stops(name)


@pytest.fixture
def site():
    return Site()


@pytest.mark.parametrize("nodes", [0, 2])
async def test_a_job_moves_once_and_leaves_one_gpu_out_of_use(site, nodes):
    site.submit("a", gpu=ONE, retries=9, nodes=nodes)
    await site.fail_under("a")
    assert site.states("a") == ["running"]
    first = set(site.outages)
    await site.fail_under("a")
    status = site.status("a")
    assert (status.state, status.outcome, set(site.outages)) == ("failed", "failed", first)
    assert "not the first GPU to fail under this job" in status.reason
    site.rerun("a")
    await site.look()
    assert [each.stop for each in site.active("a")] == [None] * (nodes or 1)


async def test_the_first_failure_is_known_by_its_code(site):
    site.submit("a", gpu=ONE, retries=9)
    await site.fail_under("a", names_suspects=False)
    site.db.execute("UPDATE job_attempts SET stop_reason = 'other words'")
    await site.fail_under("a", names_suspects=False)
    assert site.states("a") == ["failed"]


async def test_a_new_leader_knows_the_first_failure_and_the_verdict(site):
    site.submit("a", gpu=ONE, retries=9)
    await site.fail_under("a")
    site.new_leader()
    site.watch = with_parts(GPUWatch, **site.parts)
    site.break_gpus(*site.active("a"))
    await site.look()
    site.new_leader()
    site.obey_stops("a")
    assert (site.states("a"), len(site.outages)) == (["failed"], 1)


async def test_moves_are_bounded_also_if_gpus_are_resumed_and_no_suspects_are_named(site):
    site.submit("a", gpu=ONE)
    for _ in range(2):
        await site.fail_under("a", names_suspects=False)
        site.outages.clear()
    assert (site.states("a"), len(site.attempts("a"))) == (["failed"], 2)


async def test_a_job_that_dies_before_the_failure_is_seen_loses_its_retries(site):
    site.submit("a", gpu=ONE, retries=9)
    for _ in range(2):
        site.settle(5)
        site.break_gpus(*site.active("a"))
        site.end("a", "failed")
        await site.look()
    site.settle(5)
    assert (site.states("a"), len(site.attempts("a")), len(site.outages)) == (["failed"], 2, 1)


async def test_an_array_is_held_when_its_tasks_break_gpus(site):
    site.submit("a", gpu=ONE, array="0-99")
    site.break_gpus(*site.active("a"))
    await site.look()
    site.obey_stops("a")
    assert (site.status("a").counts, len(site.outages)) == ({"failed": 3, "held": 97}, 1)
    assert site.notices() == [("a", "preempted")]


async def test_failures_under_one_attempt_or_under_different_jobs_all_stand(site):
    site.submit("a", gpu=("ANY:2",))
    site.submit("b", gpu=ONE)
    site.break_gpus(*site.active("a"), *site.active("b"))
    await site.look()
    site.obey_stops("a"), site.obey_stops("b")
    assert (site.states("a", "b"), len(site.outages)) == (["queued", "running"], 3)


async def test_a_host_cannot_blame_an_attempt_that_had_another_gpu(site):
    site.submit("a", gpu=ONE)
    await site.fail_under("a")
    suspect = GPUSuspect(container_id=site.active("a")[0].container_id, kind="job")
    site.outages["one/3"] = GPUOutage(reason="Xid 79", has_failed=True, suspects=(suspect,))
    await site.look()
    assert [each.stop for each in site.active("a")] == [None]


def test_the_containers_of_a_function_are_one_piece_of_work():
    faults = [
        Fault("one", key, "Xid 109", (GPUSuspect(container_id=key, kind="function", name=name),))
        for key, name in (("a", "app.f"), ("b", "app.g"), ("c", "app.f"))
    ]
    assert [each.fault.gpu_id for each in find_repeats(faults, {})] == ["c"]


async def test_admins_get_one_message_about_a_driver_and_none_about_a_stranger():
    site = Site("ho-1")
    site.outages = {f"ho-1/{n}": GPUOutage(reason="mismatch", fix="reboot") for n in range(3)}
    site.outages["ho-1/3"] = GPUOutage(reason="a process outside hostd uses it")
    for _ in range(2):
        await site.look()
    assert [each.targets for each in site.alerts] == [("root@lab.example",), ("bo@lab.example",)]
    message = message_of(site.alerts[0].event)
    assert message.subject == "Host ho-1 needs an administrator"
    assert "GPUs 0, 1, 2 of ho-1 are out of use: mismatch; reboot" in message.text
    assert site.alerts[0].event.subject == "container"
    assert [(each.status, each.fix) for each in gpu_alerts.findings(site.allocator, site)] == [
        ("warn", "reboot")
    ]
