"""Finds and stops work of any kind. The leader's table of kinds says what a name or an id means."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hostd.sdk.api import API, routes

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from hostd.sdk.api.replies import WorkInfo


def find(
    api: API, ref: str, *, prefer: Sequence[str] = (), environment: str | None = None
) -> WorkInfo:
    """Return the work that a name or an id means. A name means the kinds of ``prefer`` first.

    Raises:
        NotFoundError, ConflictError: there is none, or there are several.
    """
    return api.call(routes.show_work(ref, prefer=",".join(prefer), environment=environment))


def named_id(work: WorkInfo) -> str:
    """Return the id of the container or function that was named, or else that of the work."""
    container = work["named_container"]
    return container["id"] if container else work["named_function"] or work["id"]


def container_of(api: API, work: WorkInfo) -> str:
    """Return the id of the one container in which work runs.

    Raises:
        ConflictError: it has none or several, or cannot be entered.
    """
    if work["named_container"]:
        return named_id(work)
    return api.call(routes.show_work_container(named_id(work)))["id"]


def stop(api: API, work: WorkInfo) -> tuple[Mapping[str, object], bool]:
    """Stop work. Return its record, and whether it is still stopping."""
    after = api.call(routes.stop_work(named_id(work)))
    if work["named_container"] and work["kind"] in ("job", "call", "app", "model"):
        return api.call(routes.show_container(named_id(work))), False  # The work itself goes on.
    return after, after["state"] in ("running", "stopping")
