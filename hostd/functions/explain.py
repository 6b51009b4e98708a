"""Why something waits, was slow or failed: one sentence with numbers, then lines of detail. Pure.

The sentence names the first thing that would have to change. Lines are ``word  text``; the words
are needs, pool, host, start, story, inputs, attempt, error and try.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import islice

from hostd.functions.allocation import tell
from hostd.functions.calls import Call, CallState, Input, InputPhase
from hostd.functions.container import Container
from hostd.functions.dispatch import Pool
from hostd.functions.failed_starts import wait_left_us
from hostd.functions.failures import headline
from hostd.functions.waterfall import LAUNCH_PHASES
from hostd.model import AttemptInfo, CallInfo, ContainerInfo, Explanation
from hostd.model.allocations import WaitingRequest
from hostd.scheduler.reasons import ordinal
from hostd.scheduler.request import title
from hostd.shared.phase_names import PHASE_NAMES
from hostd.shared.units import spell_microseconds as span

LINE_MAX = 1_000
"""Waiting inputs that are looked through to find a place in line, for each call of a list."""
SLOW_LOAD_US = 200_000
"""Imports and enter hooks that take less are not worth a template."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HostView:
    """What the sentence needs to know of the host."""

    now_us: int
    containers: int
    containers_max: int
    starting: int
    waiting: Callable[[str], WaitingRequest | None]
    """The request of a function for containers, if it is in the queue."""
    volume_wait: Callable[[str], str] = lambda _: ""
    """Returns a sentence if a container waits for another writer's commit."""


def clock_time(at_us: int) -> str:
    """A point in time for sentences: 2026-03-01 14:05:09 UTC."""
    return datetime.fromtimestamp(at_us / 1e6, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")


def attempt_line(attempt: AttemptInfo, *, is_map: bool, part: str = "") -> str:
    """One attempt: where, when, and how it ended. ``part`` names a job's task or rank."""
    of_input = f" of input {attempt.input}" if is_map else part and f" of {part}"
    begun = f"attempt {attempt.number}{of_input} on host {attempt.host}"
    since = clock_time(attempt.started_at_us)
    if attempt.ended_at_us is None:
        state = "its host does not answer" if attempt.waits_until_us else "running"
        return f"{begun} since {since}: {state}"
    took = span(attempt.ended_at_us - attempt.started_at_us)
    why = f", {attempt.reason}" if attempt.reason else ""
    return f"{begun} from {since} for {took}: {attempt.outcome.replace('_', ' ')}{why}"


# --- calls that have ended ------------------------------------------------------------------------


def ended_call(call: Call) -> str:
    """One sentence on a call that has ended."""
    took_us = call.ended_us - call.begun_us
    if call.state is CallState.CANCELLED:
        return f"cancelled after {span(took_us)}: {_detail(call.error)}"
    if call.state is CallState.FAILED:
        what = f"{call.failed} of {call.total} inputs failed" if call.total > 1 else "failed"
        return f"{what} after {span(took_us)}: {_detail(call.error)}"
    what = f"{call.total} inputs took" if call.total != 1 else "took"
    earlier_us = call.phases_us.get("earlier_attempts", 0)
    earlier = f"; earlier attempts took {span(earlier_us)}" if earlier_us else ""
    return f"{what} {span(took_us)}{_where(call.phases_us, call.start)}{earlier}"


def _detail(error: dict[str, object] | None) -> str:
    text = str((error or {}).get("detail") or (error or {}).get("code") or "no reason is known")
    return _first_line(text)


def _first_line(text: str) -> str:
    return text.partition("\n")[0][:500]


def _where(phases_us: dict[str, int], start: str | None) -> str:
    """The greatest part of the first input's time."""
    if not phases_us:
        return ""
    start_us = sum(phases_us.get(name, 0) for name in LAUNCH_PHASES)
    queue_us, run_us = phases_us.get("queue", 0), phases_us.get("run", 0)
    if start == "cold" and start_us >= max(queue_us, run_us):
        most = max(LAUNCH_PHASES, key=lambda name: phases_us.get(name, 0))
        most_us = phases_us.get(most, 0)
        part = f"{PHASE_NAMES[most]} {span(most_us)}"
        return f", of which the start of a container {span(start_us)} ({part})"
    if queue_us > run_us:
        return f", of which {span(queue_us)} in the queue and {span(run_us)} running"
    return f", of which {span(run_us)} running in a {start} container"


def snapshot_lines(phases_us: Mapping[str, int]) -> list[str]:
    """What to try when loading the function took most of the time."""
    imports_us, hooks_us, template_us = (
        phases_us.get(n, 0) for n in ("import", "enter", "template")
    )
    load_us, whole_us = imports_us + hooks_us + template_us, sum(phases_us.values())
    if load_us < SLOW_LOAD_US or 2 * load_us < whole_us:
        return []
    if not template_us:
        hooks = " and @enter(snap=True)" if hooks_us > imports_us else ""
        return [
            f"try     enable_memory_snapshot=True{hooks}: loading took {span(load_us)}, and would"
            " be done once for all containers of a host"
        ]
    if imports_us:  # A copy imports nothing.
        return ["start   no memory snapshot could be used; the log of its container says why"]
    if hooks_us > template_us:
        return ["try     @enter(snap=True) for what needs no GPU: it runs once for all containers"]
    return ["start   it waited for its host's memory snapshot; the next containers there do not"]


def past_call(info: CallInfo) -> Explanation:
    """A call that has ended, from its record."""
    wall_us = sum(info.phases_us.values())
    lines = [f"{name:12} {span(us)}" for name, us in info.phases_us.items()]
    if info.inputs_total > 1:
        failed = f", {info.inputs_failed} failed" if info.inputs_failed else ""
        lines.insert(0, f"inputs  {info.inputs_done} of {info.inputs_total} answered{failed}")
    if info.error is not None:
        lines.append(f"error   {_detail(info.error)}")
        if info.error.get("hint"):
            lines.append(f"try     {info.error['hint']}")
    else:
        lines += snapshot_lines(info.phases_us)
    return Explanation(
        id=info.id,
        sentence=f"{info.id} {info.function} {info.why}",
        lines=lines,
        phases_us=info.phases_us,
        wall_us=wall_us,
    )


# --- calls that are open --------------------------------------------------------------------------


def why_open(call: Call, host: HostView) -> str:
    """One sentence on a call that has not ended, without its name."""
    waited = span(host.now_us - call.begun_us)
    if not call.inputs:
        return f"waits for inputs from its caller for {waited} ({call.done} answered)"
    if absent := [each for each in call.inputs.values() if each.absence]:
        which = f"has {len(absent)} inputs on silent hosts; input {absent[0].number} "
        return f"{which if call.kind == 'map' else ''}{absent[0].absence}"
    running = [each for each in call.inputs.values() if each.phase is InputPhase.RUNNING]
    if call.is_paused and (call.kind == "gen" or not running):
        taker = "the store" if call.is_durable else "its caller"
        return f"is paused until {taker} has taken more of its results; no timeout runs meanwhile"
    if running:
        return _why_running(call, running, host)
    if all(each.phase is InputPhase.COMMITTING for each in call.inputs.values()):
        return "has run, and waits until the files that it wrote to its volumes are committed"
    delayed = [each for each in call.inputs.values() if each.phase is InputPhase.DELAYED]
    if delayed and len(delayed) == len(call.inputs):
        return _why_delayed(call, delayed[0], host)
    spent_us = next(iter(call.inputs.values())).spent_us
    waited = span(max(host.now_us - call.begun_us - spent_us, 0))
    place = _place_in_line(call)
    in_line = f" ({ordinal(place)} in line)" if place else ""
    if (waiting := host.waiting(call.pool.request_id)) is not None:
        among = f"; {ordinal(place)} of its function's inputs" if place > 1 else ""
        in_line = f" ({ordinal(waiting.place)} in the queue{among})"
    why = why_pool_waits(call.pool, host) + _through_failed_starts(call, host)
    return f"is queued for {waited}{in_line}: {why}"


def _through_failed_starts(call: Call, host: HostView) -> str:
    """Say for how long a durable call waits for a function whose containers do not start."""
    pool, left_us = call.pool, wait_left_us(call, host.now_us)
    if pool.last_failure is None or pool.ready or not left_us:
        return ""
    # During the back-off, the sentence names the error already.
    error = (
        ""
        if pool.is_held_by == "backoff"
        else f"; the last start failed ({headline(pool.last_failure)})"
    )
    return (
        f"{error}; it waits another {span(left_us)} for a container that starts, or a new version"
    )


def _why_running(call: Call, running: list[Input], host: HostView) -> str:
    oldest = min(running, key=lambda each: each.container.head_us if each.container else 0)
    container = oldest.container
    assert container is not None, call.id
    since = span(host.now_us - container.head_us)
    limit = span(call.pool.timeout_us)
    if call.kind != "map":
        return f"runs for {since} of at most {limit} in {container.id}"
    queued = len(call.inputs) - len(running)
    more = ""
    if queued and (waiting := host.waiting(call.pool.request_id)) is not None:
        more = f". One more container is {ordinal(waiting.place)} in the queue: {waiting.reason}"
    elif queued and (lack := _what_hosts_lack(call.pool)):
        more = f". It gets no more containers, because {lack}"
    return (
        f"runs {len(running)} of {len(call.inputs)} open inputs ({call.done} answered,"
        f" {queued} waiting); the oldest for {since} of at most {limit} in {container.id}{more}"
    )


def _why_delayed(call: Call, entry: Input, host: HostView) -> str:
    most = call.pool.function.spec.retries.max_retries
    wait = span(max(entry.retry_at_us - host.now_us, 0))
    return f"failed {entry.failures} of {most + 1} times, runs again in {wait}"


def _place_in_line(call: Call) -> int:
    """Counted from 1; 0 when it is too far back to be worth counting."""
    for place, entry in enumerate(islice(call.pool.line, LINE_MAX), 1):
        if entry.call is call:
            return place
    return 0


def why_pool_waits(pool: Pool, host: HostView) -> str:
    """Why the first input in line has no container."""
    most = pool.limits.max_containers
    if pool.is_held_by == "backoff" and pool.failures:
        wait = span(max(pool.retry_start_us - host.now_us, 0))
        why = headline(pool.last_failure) if pool.last_failure else ""
        return f"{pool.failures} container starts in a row failed, the next is in {wait} ({why})"
    if most is not None and len(pool.containers) >= most and pool.ready:
        return f"all {most} containers that max_containers allows are busy{_longest(pool, host)}"
    if pool.starting:
        return _why_starting(pool, host)
    if lack := _what_hosts_lack(pool):
        return f"{pool.busy} containers are busy, and {lack}"
    if most is not None and pool.line.absent and not pool.missing(host.now_us):
        return f"of the {most} containers that max_containers allows, some are on a silent host"
    if (waiting := host.waiting(pool.request_id)) is not None:
        return waiting.reason
    if pool.stopping and not pool.ready:
        return f"{pool.stopping} containers must end before a new one may start"
    return f"{pool.busy} of {pool.ready} containers are busy{_longest(pool, host)}"


def _what_hosts_lack(pool: Pool) -> str:
    """Say why the autoscaler adds no container; empty if the hosts' load is not the reason."""
    shortages = sorted({*pool.exhausted.values()} - {"measurement"})
    if pool.is_held_by != "exhausted" or not shortages:
        return ""
    return f"no host has free {' or '.join(shortages)} for another"


def _why_starting(pool: Pool, host: HostView) -> str:
    first = next(each for each in pool.containers.values() if each.allocation.is_launching)
    since = span(host.now_us - first.allocation.begun_us)
    count = f"{pool.starting} containers are" if pool.starting > 1 else "its container is"
    usual = f"; a start takes {span(pool.start_us)}" if pool.start_us is not None else ""
    if wait := host.volume_wait(first.id):
        usual = f"; {wait}"
    return f"{count} starting, {first.id} is {first.state} after {since}{usual}"


def _longest(pool: Pool, host: HostView) -> str:
    ages = [host.now_us - each.head_us for each in pool.containers.values() if each.in_flight]
    return f", the longest for {span(max(ages))}" if ages else ""


def open_call(call: Call, host: HostView) -> Explanation:
    """A call that has not ended."""
    pool = call.pool
    lines = [
        f"inputs  {call.total} sent, {call.done} answered, {call.failed} failed",
        f"pool    {_containers(pool)}, {pool.queued} inputs waiting",
        f"host    {host.containers} of {host.containers_max} containers, {host.starting} starting",
    ]
    if pool.run_us is not None:
        lines.append(f"usual   an input takes {span(pool.run_us)}")
    lines.extend(
        f"story   {container.id}: {tell(container.allocation)}"
        for container in islice(pool.containers.values(), 3)
    )
    if call.error is not None:
        lines.append(f"error   {_detail(call.error)}")
    return Explanation(
        id=call.id,
        sentence=f"{call.id} {pool.name} {why_open(call, host)}",
        lines=lines,
        phases_us=call.phases_us,
        wall_us=host.now_us - call.begun_us,
    )


# --- containers, functions, apps ------------------------------------------------------------------


def live_container(container: Container, host: HostView) -> Explanation:
    """A container that has not ended."""
    pool = container.pool
    age_us = host.now_us - container.allocation.begun_us
    return Explanation(
        id=container.id,
        sentence=f"{container.id} {pool.name} {_why_container(container, host)}",
        lines=[
            f"inputs  {container.inputs_done} done",
            f"pool    {_containers(pool)}, {pool.queued} inputs waiting",
            f"story   {tell(container.allocation)}",
            *snapshot_lines(container.launch_phases_us),
        ],
        phases_us=dict(container.launch_phases_us),
        wall_us=age_us,
    )


def _why_container(container: Container, host: HostView) -> str:
    age = span(host.now_us - container.allocation.begun_us)
    if container.allocation.is_launching:
        limit = span(container.pool.startup_timeout_s * 1e6)
        wait = host.volume_wait(container.id)
        return f"is {container.state} for {age} of at most {limit}" + (f"; {wait}" if wait else "")
    head = container.head
    if container.state == "busy" and head is not None:
        since = span(host.now_us - container.head_us)
        return f"works on {head.call.id}:{head.index} for {since}"
    if container.state == "idle":
        idle = span(host.now_us - container.idle_us)
        window = span(container.pool.limits.scaledown_window_us)
        return f"is idle for {idle}; it is ended after {window}, unless min_containers keeps it"
    return f"is stopping: {container.allocation.reason}"


def past_container(info: ContainerInfo) -> Explanation:
    """A container that has ended, from its record."""
    return Explanation(
        id=info.id,
        sentence=f"{info.id} {info.app}.{info.function} ended after {info.inputs_done} inputs:"
        f" {info.reason or 'no reason is known'}",
    )


def function(pool: Pool, host: HostView) -> Explanation:
    """A function of a running app."""
    wanted = f"{pool.queued} inputs wait" if pool.queued else "no input waits"
    why = f": {why_pool_waits(pool, host)}" if pool.queued else ""
    lines = [f"pool    {_containers(pool)}"]
    if (waiting := host.waiting(pool.request_id)) is not None:
        lines.append(
            f"needs   a container, {ordinal(waiting.place)} in the queue: {waiting.reason}"
        )
    if pool.run_us is not None:
        lines.append(f"usual   an input takes {span(pool.run_us)}")
    if pool.start_us is not None:
        lines.append(f"start   a container takes {span(pool.start_us)}")
    if (error := pool.last_crash[2] if pool.last_crash else pool.last_failure) is not None:
        lines.append(f"error   {headline(error)}")
        lines += [f"try     {error.hint}"] if error.hint else []
    return Explanation(id=pool.function.id, sentence=f"{pool.name}: {wanted}{why}", lines=lines)


def request(waiting: WaitingRequest, now_us: int) -> Explanation:
    """A sandbox, build step or shell that waits; ``now_us`` is the wall clock."""
    what = title(waiting.owner, waiting.kind, waiting.name)
    waited_us = max(now_us - waiting.submitted_at_us, 0)
    return Explanation(
        id=waiting.id,
        sentence=f"{waiting.id} {what} is queued for {span(waited_us)}"
        f" ({ordinal(waiting.place)} in the queue): {waiting.reason}",
        wall_us=waited_us,
    )


def _containers(pool: Pool) -> str:
    most = pool.limits.max_containers
    now = f"{pool.busy} busy, {len(pool.idle)} idle, {pool.starting} starting"
    bounds = f"at least {pool.limits.min_containers}, at most {most or 'any number'}"
    return f"{len(pool.containers)} containers ({now}, {pool.stopping} stopping; {bounds})"
