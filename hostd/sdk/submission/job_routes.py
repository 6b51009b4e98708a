"""The paths of jobs, for callers that do not use the typed client in ``sdk/api``."""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import quote, urlencode

from hostd.sdk.api.jobs import ENDED, details, details_steps
from hostd.sdk.api.older import lacks_route as has_no_jobs

if TYPE_CHECKING:
    from collections.abc import Mapping

__all__ = ["ENDED", "JOBS", "details", "details_steps", "has_no_jobs", "job_path", "list_path"]

JOBS = "/api/v1/jobs"


def list_path(query: Mapping[str, object]) -> str:
    """The route of the list of jobs, with those parameters that say something."""
    given = {key: value for key, value in query.items() if value}
    return f"{JOBS}?{urlencode(given, errors='replace')}"


def job_path(ref: str) -> str:
    """The route of the job with this id, beginning of an id, or name."""
    return f"{JOBS}/{quote(ref, safe='', errors='replace')}"
