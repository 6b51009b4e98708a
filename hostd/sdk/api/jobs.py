"""The calls about jobs that need more than one plain request."""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING

from hostd.errors import (
    ConnectionError,
    DaemonStoppedError,
    NotFoundError,
    TimeoutError,
)
from hostd.sdk.api import API, routes
from hostd.sdk.waiting import current_deadline_s, finish, pause

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from hostd.sdk.api.replies import JobDetails
    from hostd.sdk.client import Client
    from hostd.sdk.secrets import Secret
    from hostd.sdk.waiting import Steps

ENDED = ("succeeded", "failed", "cancelled")
AWAY_S = 120.0
"""How long a host that was there before may be away."""


def replay(api: API, ref: str, env: Mapping[str, str], secrets: Sequence[Secret]) -> JobDetails:
    """Queue a replay."""
    from hostd.ids import new_id

    body: dict[str, object] = {"id": new_id("fc"), "env": dict(env)}
    if secrets:
        from hostd.sdk.attached import resolved

        environment = details(api.client, ref)["environment"]
        body["secrets"] = resolved({"secrets": list(secrets)}, api.client, environment)["secrets"]
    return api.call(routes.replay_job(ref, body=body), retry=True)


def find_job(api: API, ref: str) -> JobDetails | None:
    """Return the job of an id, its beginning, ``ID_INDEX`` or a name; None if no job has it.

    Raises:
        ConflictError: several jobs have it.
    """
    try:
        return api.call(routes.show_job(ref), retry=True)
    except NotFoundError:
        return None


def is_whole_array(job: JobDetails) -> bool:
    """Return whether a record is that of an array, and not of one of its tasks."""
    return bool(job["array"]) and "_" not in job["id"]


def details(client: Client, ref: str, wait_s: float = 0.0) -> JobDetails:
    """Return a job when it has ended or after ``wait_s``. A daemon that restarts is waited for."""
    return finish(details_steps(client, ref, wait_s))


def details_steps(client: Client, ref: str, wait_s: float) -> Steps[JobDetails]:
    """``details`` as steps (``waiting.py``)."""
    from hostd.sdk.asking import PAUSE_S_MAX, repeat_steps
    from hostd.sdk.interrupting import is_final

    request = routes.show_job(ref, wait_s=wait_s > 0 and f"{wait_s:.3f}")
    ask = partial(API(client).steps, request, wait_s=wait_s)
    until = None
    while True:
        try:
            return (yield from repeat_steps(client, ask, follows=wait_s > 0))
        except (ConnectionError, DaemonStoppedError, TimeoutError) as error:
            until = until or min(time.monotonic() + AWAY_S, current_deadline_s())
            is_over = is_final(error) or time.monotonic() > until
            if not (wait_s and client.was_answered) or is_over:
                raise
        yield from pause(PAUSE_S_MAX)
