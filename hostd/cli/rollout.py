"""Waits for the version that ``hostctl deploy`` has published, and reports one that fails."""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING

from hostd.errors import Error, ExecutionError
from hostd.sdk.api import routes
from hostd.shared.units import spell_duration

if TYPE_CHECKING:
    from hostd.cli.settings import Settings
    from hostd.sdk.api.replies import Deployment

POLL_S = 0.2
NOTE_AFTER_S = 2.0
"""A shorter wait is not worth a line."""
WAIT_S = 120.0
GPU_WAIT_S = 10.0
"""The previous version hands its GPU over within this time. No other GPU is waited for."""


def wait_for_rollout(
    settings: Settings, deployment: Deployment, limit_s: float | None
) -> Deployment:
    """Return a deployment as it is when it has rolled out, has failed, or the time is up."""
    app, began_s, is_noted = deployment["app"], time.monotonic(), False
    limit_s, placed_s = WAIT_S if limit_s is None else limit_s, 0.0
    full_name = "/".join(filter(None, (app["owner"], app["name"])))
    while (names := _pending(deployment)) and not deployment["failed_starts"]:
        waited_s = time.monotonic() - began_s
        if not set(names) <= set(deployment["waiting_for_gpus"]):
            placed_s = waited_s
        if waited_s >= limit_s or waited_s - placed_s >= GPU_WAIT_S:
            break
        if waited_s >= NOTE_AFTER_S and not is_noted:
            is_noted = True
            _note(
                settings,
                f"version {deployment['version']} is published; waiting up to"
                f" {spell_duration(limit_s)} for {', '.join(names)} to start",
            )
        time.sleep(POLL_S)
        try:
            now = settings.api.call(routes.show_deployment(app["environment"] or "main", full_name))
        except Error as error:
            print(
                f"warning: whether the version starts is not known: {error.text}", file=sys.stderr
            )
            break
        if (now["app"]["id"], now["version"]) != (app["id"], deployment["version"]):
            _note(settings, f"version {now['version']} has been published meanwhile")
            break
        now["is_changed"] = deployment["is_changed"]
        now["only_imported"], now["untested"] = deployment["only_imported"], deployment["untested"]
        deployment = now
    return deployment


def report_rollout(settings: Settings, deployment: Deployment) -> None:
    """Say which functions have not started yet.

    Raises:
        ExecutionError: the containers of a function fail to start.
    """
    name = deployment["app"]["name"]
    report_tests(settings, deployment)
    for function in _pending(deployment):
        if function in deployment["rolling_out"]:
            _note(
                settings, f"the previous version of {function} answers until the new one is ready"
            )
        else:
            _note(
                settings,
                f"{function} has not started yet; hostctl explain {name}.{function} says why",
            )
    if failed := deployment["failed_starts"]:
        causes = "; ".join(dict.fromkeys(f"{each['function']}: {each['text']}" for each in failed))
        raise ExecutionError(
            f"version {deployment['version']} of {name} does not start: {causes}",
            hint=f"hostctl logs {failed[0]['container_id'] or name} shows more; deploy a corrected"
            f" version, or run hostctl app rollback {name}",
        )


def report_tests(settings: Settings, deployment: Deployment) -> None:
    """Name the scheduled functions and endpoints that were published without having started."""
    if names := ", ".join(deployment["only_imported"]):
        _note(settings, f"only the import of {names} was tested, and not the whole start")
    if names := ", ".join(deployment["untested"]):
        _note(settings, f"{names} could not be tested without a GPU or a free place")


def _pending(deployment: Deployment) -> list[str]:
    return sorted({*deployment["starting"], *deployment["rolling_out"]})


def _note(settings: Settings, text: str) -> None:
    if not settings.quiet:
        print(f"note: {text}", file=sys.stderr)
