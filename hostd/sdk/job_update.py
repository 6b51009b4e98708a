"""Changes a job after its submission, for ``hostctl job update``, ``job rerun`` and ``Job``."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING, Any, TypedDict

from hostd.errors import InvalidError
from hostd.sdk.job_options import OPTIONS, time_limit_s
from hostd.sdk.job_routes import job_path

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from hostd.sdk.client import Client


class JobChange(TypedDict, total=False):
    """The keywords of ``Job.update`` and ``Job.rerun``; most are those of ``Job.submit``."""

    time: float | str
    begin: str
    retries: int
    grace: float | str
    cpu: float
    memory: int | str
    gpu: int | str
    gpu_memory: int | str
    nodes: int
    hosts: Sequence[str]
    labels: Mapping[str, str]
    cloud: str
    env: Mapping[str, str]
    command: Sequence[str] | str


CHANGEABLE = tuple(each for each in OPTIONS if each.keyword in JobChange.__annotations__)
HELP = {"time": "Its limit in all: 5d, 1-12:00:00; or +12h more."}
"""Where an option means more than at a submission."""


def typed_options(keywords: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keywords of ``JobChange`` as they would be typed, by ``Option.key``."""
    if unknown := sorted(keywords.keys() - JobChange.__annotations__.keys()):
        raise InvalidError(
            f"{unknown[0]} is not an option that can change after the submission",
            hint=f"these can: {', '.join(JobChange.__annotations__)}",
        )
    options = {each.keyword: each for each in CHANGEABLE}
    return {
        options[name].key if name in options else name: (
            options[name].from_keyword(value) if name in options else value
        )
        for name, value in keywords.items()
        if value is not None
    }


def update(
    client: Client, ref: str, typed: Mapping[str, Any], *, rerun: bool, timeout_s: float = 30.0
) -> dict[str, Any]:
    """Change a job, and return its JobDetails.

    Args:
        typed: the options that were given, by ``Option.key``.
    """
    from hostd.sdk.asking import ask

    if rerun and not typed:  # Daemons of 0.2.0 have this route too.
        return dict(ask(client, "POST", f"{job_path(ref)}/rerun", timeout_s=timeout_s))
    body = {**_request(typed), "rerun": rerun}
    return dict(ask(client, "POST", f"{job_path(ref)}/update", body, timeout_s=timeout_s))


def _request(typed: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a JobUpdate record."""
    from hostd.sdk.options import gpu_wishes, shared_gpus

    values = {each.key: each.read(typed[each.key]) for each in CHANGEABLE if each.key in typed}
    body = {each.field: values[each.key] for each in CHANGEABLE if each.field and each.key in typed}
    if (time := typed.get("time", "").strip()).startswith("+"):
        body.update(time_s=None, more_time_s=time_limit_s(time[1:]))
    if "gpus" in typed or "gpu_memory" in typed:
        if values.get("gpu_memory") and "gpus" in typed and not values["gpus"]:
            raise InvalidError("--gpu-memory cannot be given with --gpus 0")
        wishes = gpu_wishes("--gpus", values.get("gpus") or [])
        body["gpu"] = shared_gpus(wishes, values.get("gpu_memory")) or []
    if "command" in typed:
        body["command"] = _words(typed["command"])
    return body


def _words(command: Sequence[str] | str) -> list[str]:
    try:
        words = shlex.split(command) if isinstance(command, str) else list(command)
    except ValueError:
        raise InvalidError("--command has a quotation mark that is not closed") from None
    if not words:
        raise InvalidError("--command is empty")
    return words
