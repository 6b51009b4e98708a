"""The API's routes of jobs, as the SDK and the command line ask them. Cheap to import."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, urlencode

from hostd.errors import ConnectionError, DaemonStoppedError, Error, VersionMismatchError
from hostd.sdk.waiting import finish

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hostd.sdk.client import Client
    from hostd.sdk.waiting import Steps

JOBS = "/api/v1/jobs"
ENDED = ("succeeded", "failed", "cancelled")
AWAY_S = 120.0
"""How long a host that was there before may be away."""


def has_no_jobs(error: Error) -> bool:
    """Whether it is the answer of hostd 0.1.0, or of a cluster with such a host, about jobs."""
    # Release 0.1.0 has no code for an unknown route, and its sentences cannot change any more.
    unknown = (f"no route GET {JOBS}", f"no route POST {JOBS}", f"{JOBS} does not take")
    return isinstance(error, VersionMismatchError) or error.text.startswith(unknown)


def list_path(query: Mapping[str, object]) -> str:
    """The route of the list of jobs, with those parameters that say something."""
    given = {key: value for key, value in query.items() if value}
    return f"{JOBS}?{urlencode(given, errors='replace')}"


def job_path(ref: str) -> str:
    """The route of the job with this id, beginning of an id, or name."""
    return f"{JOBS}/{quote(ref, safe='', errors='replace')}"


def details(client: Client, ref: str, wait_s: float = 0.0) -> dict[str, Any]:
    """The JobDetails record, at the job's end or after ``wait_s``; restarts are waited for."""
    return finish(details_steps(client, ref, wait_s))


def details_steps(client: Client, ref: str, wait_s: float) -> Steps[dict[str, Any]]:
    """``details`` as steps (``waiting.py``)."""
    from hostd.sdk.asking import ask_steps
    from hostd.sdk.interrupting import is_interrupted

    path = job_path(ref) + (f"?wait_s={wait_s:.3f}" if wait_s > 0 else "")
    until = time.monotonic() + wait_s + AWAY_S
    while True:
        try:
            return dict((yield from ask_steps(client, "GET", path, wait_s=wait_s)))
        except (ConnectionError, DaemonStoppedError):
            if not (wait_s and client.was_answered) or is_interrupted() or time.monotonic() > until:
                raise
