"""Puts an image's ENTRYPOINT before a job's command, if that is asked for. Pure.

The stored command includes the entrypoint, so reruns run it too. Otherwise the job's host,
which can read the script, decides (``jobs/entrypoints.py``).
"""

from __future__ import annotations

import shlex

from hostd.model import ImageConfig
from hostd.model.jobs import NewJob


def job_entrypoint(job: NewJob, image: ImageConfig) -> tuple[tuple[str, ...], list[str]]:
    """Return the words that go before the job's command, and the notes for its owner."""
    words = image.entrypoint
    if not words:
        return (), ["--entrypoint has no effect: the image has no ENTRYPOINT"] * job.runs_entrypoint
    named = f"the image's ENTRYPOINT ({shlex.join(words):.200})"
    if not (job.runs_entrypoint or image.wants_entrypoint):
        is_in_command = tuple(job.command[: len(words)]) == words
        note = f"{named} is run only if it wraps a command; --entrypoint runs it in any case"
        return (), [] if is_in_command else [note]
    if words[-2:-1] == ("-c",) and words[0].endswith("sh") and "$" not in words[-1]:
        return words, [f"{named} has the shell form, which ignores the job's command"]
    return words, []
