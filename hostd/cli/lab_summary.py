"""The first lines of ``hostctl status``: free GPUs, the queue, and the caller's own work."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Sequence
from typing import Any, TypeVar

from hostd.cli.jobs import job_view
from hostd.cli.progress import clipped
from hostd.errors import NotFoundError, PermissionDeniedError
from hostd.sdk.api import API, routes
from hostd.sdk.api.replies import GPUInfo, JobInfo
from hostd.sdk.api.request import Call

OPEN_SHOWN, ENDED_SHOWN = 5, 3
RECENT_US = 86_400 * 10**6
"""Jobs that ended longer ago are no news."""
REASON_CHARS_MAX = 160
T = TypeVar("T")
Lines = list[tuple[str, object]]


def summary(api: API) -> tuple[dict[str, Any], Lines]:
    """Return the fields for ``--json`` and the lines, without what the caller may not see."""

    def optional(request: Call[T]) -> T | None:
        try:
            return api.call(request)
        except (NotFoundError, PermissionDeniedError):
            return None

    fields: dict[str, Any] = {}
    lines: Lines = []
    if (policy := optional(routes.show_policy())) is not None and policy["is_paused"]:
        fields["is_paused"] = True
        lines.append(("paused", "since a restore, until an admin runs hostctl backup resume"))
    if (gpus := optional(routes.list_gpus())) is not None:
        fields["gpus"] = {"total": len(gpus["items"]), "free": sum(map(_is_free, gpus["items"]))}
        lines.append(("GPUs", _gpus(gpus["items"])))
    if (mine := optional(routes.show_queue(mine=True, limit=OPEN_SHOWN))) is None:
        return fields, lines
    states = ("running", "queued", "held")
    counts = {each: api.call(routes.show_queue(state=each, limit=1))["total"] for each in states}
    told = ", ".join(f"{count:,} {state}" for state, count in counts.items() if count)
    lines.append(("queue", f"jobs: {told}" if told else "no job runs or waits"))
    ended = [
        job
        for state in ("failed", "succeeded")
        for job in api.call(routes.show_queue(mine=True, state=state, limit=ENDED_SHOWN))["items"]
        if time.time_ns() // 1000 - (job["ended_at_us"] or 0) < RECENT_US
    ]
    ended = sorted(ended, key=lambda job: -(job["ended_at_us"] or 0))[:ENDED_SHOWN]
    workspaces = page["items"] if (page := optional(routes.list_workspaces())) else []
    own = [f"workspace {each['name']}: {each['state']}" for each in workspaces]
    own += map(_job, mine["items"])
    if (more := mine["total"] - len(mine["items"])) > 0:
        own.append(f"and {more:,} more: hostctl job list --mine")
    others = optional(routes.list_work(mine=True, limit=OPEN_SHOWN))
    own += [
        f"{each['kind']} {each['name'] or each['id']}: {each['state']}"
        for each in (others["items"] if others else ())
        if each["kind"] not in ("job", "workspace")
    ]
    own += map(_job, ended)
    own = own or ["nothing; hostctl submit train.py queues a job"]
    lines += [("" if number else "my work", text) for number, text in enumerate(own)]
    return {**fields, "jobs": counts, "my_jobs": [*mine["items"], *ended]}, lines


def _is_free(gpu: GPUInfo) -> bool:
    return not (gpu["container_id"] or gpu["function"] or gpu["closed"] or gpu["outage"])


def _gpus(gpus: Sequence[GPUInfo]) -> str:
    if not gpus:
        return "no host has one"
    free = Counter(each["model"].removeprefix("NVIDIA ") for each in gpus if _is_free(each))
    models = ", ".join(f"{count} x {model}" for model, count in free.most_common())
    out = sum(bool(each["outage"] or each["closed"]) for each in gpus if not each["by_hand"])
    text = f"{sum(free.values())} of {len(gpus)} free" + (f" ({models})" if models else "")
    if by_hand := sum(bool(each["by_hand"]) for each in gpus):
        text += f"; {by_hand} used by hand"
    return text + (f"; {out} out of use" if out else "")


def _job(job: JobInfo) -> str:
    text = f"job {job['name']}: {job_view.state(job)}"
    if job["state"] == "running":
        text += f" for {job_view.span(job['run_s'])}, {job_view.span(job['left_s'])} left"
    elif job["place"]:
        text += f" at place {job['place']}"
    why = job_view.why({**job, "reason": job["remark"] or job["reason"]})
    return f"{text}; {clipped(why, REASON_CHARS_MAX)}" if why else text
