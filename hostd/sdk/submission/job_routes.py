"""The paths of jobs, for callers that do not use the typed client in ``sdk/api``."""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import quote, urlencode

if TYPE_CHECKING:
    from collections.abc import Mapping

JOBS = "/api/v1/jobs"


def list_path(query: Mapping[str, object]) -> str:
    """The route of the list of jobs, with those parameters that say something."""
    given = {key: value for key, value in query.items() if value}
    return f"{JOBS}?{urlencode(given, errors='replace')}"


def job_path(ref: str) -> str:
    """The route of the job with this id, beginning of an id, or name."""
    return f"{JOBS}/{quote(ref, safe='', errors='replace')}"
