"""Reads from the sentences in a job's rows what ``store/work/job_actions.py`` records as data.

A state has no such records of the time in which one of its hosts ran hostd 0.2.0.
"""

from __future__ import annotations

import re


def cancelled_by(reason: str) -> str:
    """Return the user whom the reason of a cancelled task names, or an empty text."""
    found = re.fullmatch(r"was cancelled by (.+)", reason)
    return found[1] if found else ""


def has_left_failed_gpu(stop_reason: str) -> bool:
    """Return whether an attempt was stopped in order to take it off a failed GPU."""
    return stop_reason.startswith("was interrupted: its GPU has failed")
