"""Keeps the app of ``hostctl run`` going until the calls that it has spawned have ended."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hostd.cli.user_code import UserCodeError
from hostd.errors import NotFoundError
from hostd.sdk.waiting import finish

if TYPE_CHECKING:
    from collections.abc import Callable

    from hostd.sdk.client import Client

LISTED_MAX = 1000
Call = dict[str, Any]


def calls_of(client: Client, app_id: str, timeout_s: float, limit: int = LISTED_MAX) -> list[Call]:
    """Return an app's calls: the open ones first, and then the newest."""
    return list(_get(client, f"/api/v1/calls?app={app_id}&limit={limit}", timeout_s)["items"])


def _get(client: Client, path: str, timeout_s: float) -> Any:
    from hostd.sdk.asking import ask

    return ask(client, "GET", path, timeout_s=timeout_s)


def wait_for_spawned(
    client: Client, calls: list[Call], say: Callable[[str], object], timeout_s: float
) -> list[Call]:
    """Wait until an app has no open spawned call, and return those that have failed meanwhile.

    Args:
        calls: the result of ``calls_of``.
    """
    seen: set[str] = set()
    failed = []
    while left := [e for e in calls if e["state"] in ("queued", "running") and e["id"] not in seen]:
        # While a call runs, the failure of one that it has spawned is its own to handle.
        for call in [each for each in left if not each["parent"]] or left:
            if _wait(client, call["id"], None if seen else say):
                ended = _get(client, f"/api/v1/calls/{call['id']}", timeout_s)
                failed += [ended] if ended["state"] == "failed" else []
            seen.add(call["id"])
        calls = calls_of(client, left[0]["app_id"], timeout_s)
    return failed


def _wait(client: Client, call_id: str, say: Callable[[str], object] | None) -> bool:
    """Wait for the end of a call, and return whether it was a spawned one."""
    from hostd.sdk.function_call import ask_for_results

    wanted = [{"call": call_id, "first": 0, "end": 0}]
    try:
        if not finish(ask_for_results(client, wanted, 0))[0][0]["has_ended"]:
            if say is not None:
                say("waiting for the spawned calls; Ctrl-C cancels them")
            finish(ask_for_results(client, wanted, None))
    except NotFoundError:  # Its caller has left it, as it may leave a map or a generator.
        return False
    return True


def failure_of(failed: list[Call], exit_status: int) -> UserCodeError:
    """Return the error with which a run ends after spawned calls have failed."""
    first = failed[0]
    more = f", and so have {len(failed) - 1:,} more" if failed[1:] else ""
    text = f"the spawned call {first['id']} of {first['function']} has failed{more}"
    return UserCodeError(f"{text} · hostctl explain {first['id']}\n", exit_status)
