"""The cluster's figures in Prometheus's text format. Only a scrape imports this module."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from hostd.clock import Clock
from hostd.control.gpus.gpus import GPUViews
from hostd.control.hosts.hosts import Hosts
from hostd.fs import CAS
from hostd.functions import Scheduler
from hostd.model.copies import CopyReport
from hostd.scheduler.loop import Allocator
from hostd.store import Store

if TYPE_CHECKING:
    from hostd.ids import HostId
    from hostd.model import GPUInfo, HostInfo
    from hostd.model.schedules import Health
    from hostd.peer.reports import HostReport
    from hostd.store.schedules import ScheduleRow

MEDIA_TYPE = "text/plain; version=0.0.4; charset=utf-8"


class _Scrape(Collector):
    """Figures that are gathered already."""

    def __init__(self, metrics: list[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> list[Metric]:
        return self._metrics


async def exposition(  # noqa: PLR0913 - one for each source of figures
    store: Store,
    clock: Clock,
    cas: CAS,
    allocator: Allocator,
    dispatcher: Scheduler,
    cluster_hosts: Hosts,
    gpu_views: GPUViews,
    copies: CopyReport | None,
    schedule_health: Mapping[str, Health],
) -> bytes:
    """All figures, as the leader knows them."""
    accounting = store.accounting
    hosts = [cluster_hosts.info_of(row) for row in await store.hosts.all()]
    metrics = [
        *_hosts(hosts),
        *_loop_pauses(hosts, gpu_views.monitor.reports),
        *_gpus(await gpu_views.gpus()),
        *_queue(clock, allocator),
        _family("jobs", "Jobs that are kept.", "owner state", await store.job_search.counts()),
        _family("job_tasks", "Tasks of open jobs.", "owner state", await accounting.task_counts()),
        *_usage(await accounting.sums(["user", "kind"])),
        *_calls(dispatcher),
        *_schedules(await store.schedules.all(), schedule_health),
        *_store(store, cas),
        *(_copies(copies) if copies is not None else ()),
    ]
    return generate_latest(_Scrape(metrics))


def _family(name: str, text: str, labels: str, rows: Iterable[Sequence[Any]]) -> Metric:
    """Each row has the values of the labels, then the figure. Counters end in ``_total``."""
    kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
    family = kind(f"hostd_{name}", text, labels=labels.split())
    for *values, figure in rows:
        family.add_metric([str(each) for each in values], float(figure))
    return family


def _one(name: str, text: str, figure: float) -> Metric:
    return _family(name, text, "", [(figure,)])


def _hosts(hosts: Sequence[HostInfo]) -> Iterator[Metric]:
    labels = "host host_id"  # Two hosts may have one name.
    yield _family(
        "host_info",
        "The hosts of the cluster.",
        f"{labels} state version",
        ((each.name, each.id, each.state, each.version, 1) for each in hosts),
    )
    yield _family(
        "host_condition_since_seconds",
        "Time since which a disk or mount of the host stalls or fails.",
        f"{labels} part path",
        (
            (host.name, host.id, each.part, each.path, each.since_us / 1e6)
            for host in hosts
            for each in host.conditions
        ),
    )
    for name, field, text in (
        ("up", "is_connected", "Whether the leader reaches the host."),
        ("leader", "is_leader", "Whether the host leads."),
    ):
        rows = ((each.name, each.id, getattr(each, field)) for each in hosts)
        yield _family(f"host_{name}", text, labels, rows)
    for name, field, text in (
        ("cores", "cpu_count", "Cores of the host."),
        ("cores_busy", "cpu_used", "Cores that were busy in the last seconds."),
        ("memory_bytes", "memory_bytes", "Memory of the host."),
        ("memory_free_bytes", "memory_free_bytes", "Memory that programs could get."),
        ("disk_bytes", "disk_bytes", "Size of the disk with the data directory."),
        ("disk_free_bytes", "disk_free_bytes", "What is free of that disk."),
    ):
        rows = ((each.name, each.id, getattr(each.usage, field)) for each in hosts if each.usage)
        yield _family(f"host_{name}", text, labels, rows)


def _holder(gpu: GPUInfo) -> tuple[str, str, bool]:
    if gpu.by_hand and not gpu.container_id:
        return gpu.by_hand[0].owner, "by hand", True
    return gpu.owner, gpu.kind or "", bool(gpu.container_id)


def _loop_pauses(
    hosts: Sequence[HostInfo], reports: Mapping[HostId, HostReport]
) -> Iterator[Metric]:
    names: dict[str, str] = {each.id: each.name for each in hosts}
    for name, field, text in (
        ("paused_seconds_total", "loop_paused_s", "Time for which the daemon answered nothing."),
        ("longest_pause_seconds", "longest_loop_pause_s", "Longest such pause in the last minute."),
    ):
        rows = (
            (names[host_id], host_id, getattr(report, field))
            for host_id, report in reports.items()
            if host_id in names and getattr(report, field) is not None
        )
        yield _family(f"host_loop_{name}", text, "host host_id", rows)


def _gpus(found: Sequence[GPUInfo]) -> Iterator[Metric]:
    labels = "host host_id gpu model"
    keyed = [((each.host, each.host_id, each.id, each.model), each) for each in found]
    yield _family(
        "gpu_held",
        "Whether work holds the GPU, and whose.",
        f"{labels} owner kind",
        ((*key, *_holder(each)) for key, each in keyed),
    )
    yield _family(
        "gpu_out_of_use",
        "Whether the GPU is given to nobody.",
        labels,
        ((*key, each.outage is not None and not each.outage.is_by_hand) for key, each in keyed),
    )
    for name, field, factor, text in (
        ("busy_ratio", "busy_pct", 0.01, "Share of the last moments in which the GPU computed."),
        ("memory_bytes", "memory_bytes", 1, "Memory of the GPU."),
        ("memory_used_bytes", "memory_used_bytes", 1, "Memory of the GPU that is in use."),
        ("temperature_celsius", "temperature_c", 1, "Temperature of the GPU."),
        ("power_watts", "power_w", 1, "Power that the GPU draws."),
    ):
        rows = ((*key, getattr(each.use, field) * factor) for key, each in keyed if each.use)
        yield _family(f"gpu_{name}", text, labels, rows)


def _queue(clock: Clock, allocator: Allocator) -> Iterator[Metric]:
    work = Counter((each.owner, each.kind, "waiting") for each in allocator.queue)
    held = (each.held for each in allocator.ledger.allocations.values())
    work.update((each.owner, each.kind, "running") for each in held)
    yield _family(
        "queue_requests",
        "Requests that wait for a container, and containers that run.",
        "owner kind state",
        ((*key, count) for key, count in work.items()),
    )
    now_us = clock.wall_us()
    oldest_us = min((each.submitted_at_us for each in allocator.queue), default=now_us)
    text = "Age of the oldest request that waits."
    yield _one("queue_longest_wait_seconds", text, (now_us - oldest_us) / 1e6)


def _usage(sums: Sequence[Sequence[Any]]) -> Iterator[Metric]:
    texts = {
        "gpu_held": "Time for which GPUs were held.",
        "gpu_used": "Time for which held GPUs computed.",
        "core_held": "Time for which cores were held.",
        "core_used": "Processor time of containers.",
    }
    for column, (name, text) in enumerate(texts.items(), 2):
        rows = ((*each[:2], each[column]) for each in sums)
        yield _family(f"usage_{name}_seconds_total", text, "owner kind", rows)


def _calls(dispatcher: Scheduler) -> Iterator[Metric]:
    now = dispatcher.statistics()
    yield _one("calls_open", "Calls of functions that have not ended.", now.calls_open)
    yield _one("calls_ended_total", "Calls that have ended under this leader.", now.calls_done)
    rows = ("queued", now.inputs_queued), ("running", now.inputs_running)
    yield _family("inputs", "Inputs of open calls.", "state", rows)
    yield _one("inputs_ended_total", "Inputs that have ended under this leader.", now.inputs_done)
    yield _one("input_retries_total", "Retries of inputs under this leader.", now.retries)
    text = "Containers of functions that this leader has started."
    yield _one("function_containers_started_total", text, now.containers_started)


def _schedules(rows: Sequence[ScheduleRow], health: Mapping[str, Health]) -> Iterator[Metric]:
    labels = "schedule environment owner schedule_id"
    keyed = [
        ((each.function, each.environment, each.owner, each.function_id), each) for each in rows
    ]
    text = "Whether the schedule is neither failing nor late."
    yield _family(
        "schedule_ok", text, labels, ((*key, e.function_id not in health) for key, e in keyed)
    )
    text = "Whether the schedule is paused."
    yield _family("schedule_paused", text, labels, ((*key, each.is_paused) for key, each in keyed))


def _store(store: Store, cas: CAS) -> Iterator[Metric]:
    state, view = store.statistics(), store.cluster
    yield _one("store_applied_index", "Place in the log of the last command.", state.applied)
    yield _one("store_term", "Raft's term; it grows with each election.", view.term)
    yield _one("store_voters", "Members with a vote.", len(view.membership.voters))
    yield _one("store_commands_total", "Commands that the leader has written.", state.commands)
    yield _one("store_commands_waiting", "Commands that wait for the disk.", state.queued)
    yield _one("store_commit_seconds_total", "Time in the leader's commits.", state.commit_us / 1e6)
    blobs = cas.statistics()
    text = "Content that the leader has stored since it started."
    yield _one("cas_written_bytes_total", text, blobs.bytes_written)
    text = "Damaged blobs that the leader has found since it started."
    yield _one("cas_quarantined_blobs_total", text, blobs.blobs_quarantined)


def _copies(report: CopyReport) -> Iterator[Metric]:
    for name, text, figure in (
        ("bytes", "Distinct content that the lab needs.", report.bytes),
        ("lacking_bytes", "Content with too few copies.", report.lacking_bytes),
        ("away_bytes", "Content that only holders which are away can have.", report.away_bytes),
        ("lost_bytes", "Content that no holder has.", report.lost_bytes),
        ("lost_objects", "Volumes, jobs and the like with such content.", len(report.lost)),
        ("repair_left_bytes", "Content that the repair has yet to copy.", report.moving_bytes),
        ("repair_copied_bytes", "Content that the present repair has copied.", report.copied_bytes),
        ("hosts_may_fail", "Hosts whose disks may fail without a loss.", report.hosts_may_fail),
        ("counted_timestamp_seconds", "Time of the last count.", report.counted_at_us / 1e6),
    ):
        yield _one(f"content_{name}", text, figure)
    text = "Hosts, disks and buckets that have not answered the last count."
    yield _family("content_holder_away", text, "holder", [(e, 1) for e in report.away_holders])
