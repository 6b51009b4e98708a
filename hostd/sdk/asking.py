"""Requests about stored objects: asking again when an answer is lost.

All attempts of a request carry one id, under which the host keeps the answer to a change.
So a broken connection, a daemon that restarts or another leader costs a moment, not an error.
"""

from __future__ import annotations

import base64
import hashlib
import json
import time
from typing import TYPE_CHECKING

from hostd.errors import ConnectionError, DaemonStoppedError, Error, TimeoutError
from hostd.ids import new_id
from hostd.sdk.client import REQUEST_TIMEOUT_S, Client, warn_once
from hostd.sdk.interrupting import is_final
from hostd.sdk.waiting import current_deadline_s, finish, pause
from hostd.shared.backoff import backoff_s

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from typing import Any, TypeVar

    from hostd.sdk.waiting import Steps

    T = TypeVar("T")

AGAIN_S = 30.0
"""How long a lost host is asked again: restarts and changes of the leader take some seconds."""
CONTAINER_AGAIN_S = 1_800.0
"""The same for a container's own host, which it outlives: the default of ``runtime.outlive_s``."""
SANDBOX_AGAIN_S = 300.0
"""The same for a sandbox, whose host takes over hundreds of them before it answers again."""
QUIET_S = 20.0
"""A longer pause of a sandbox's call is reported."""
RELOAD_WAIT_S = 600.0
"""A host lets the reload of a volume wait so long for the last commits of ended work."""
PAUSE_S, PAUSE_S_MAX = 0.05, 1.0
INLINE_MAX = 256 * 1024
"""Larger values are uploaded as blobs; the same figure as in hostd/model."""
GROUP_BYTES, GROUP_VALUES = 2 << 20, 1_000
"""Of values that are stored by one request, all or none."""


def ask(
    client: Client,
    method: str,
    path: str,
    body: object = None,
    *,
    wait_s: float = 0.0,
    timeout_s: float = REQUEST_TIMEOUT_S,
) -> Any:
    """The answer to a request that may be repeated.

    Args:
        wait_s: how long the host was told to wait before it answers.
        timeout_s: for each attempt, after that wait.

    Raises:
        Error: what the host says; ConnectionError when it is not there.
    """
    key, timeout = "" if method == "GET" else request_id(), wait_s + timeout_s
    return repeat(client, lambda: client.request(method, path, body, timeout=timeout, key=key))


def lacks_leader(error: Error) -> bool:
    """Return whether a host has answered that it has waited for a leader in vain."""
    return bool(error.fields.get("no_leader"))


def ask_steps(
    client: Client,
    method: str,
    path: str,
    body: object = None,
    *,
    wait_s: float = 0.0,
    follows: bool = False,
) -> Steps[Any]:
    """``ask`` as steps (``waiting.py``), for a request that the host answers late."""
    key, timeout = "" if method == "GET" else request_id(), wait_s + REQUEST_TIMEOUT_S
    content = yield from repeat_steps(
        client,
        lambda: client.request_steps(method, path, body, timeout=timeout, key=key),
        follows=follows,
    )
    return json.loads(content) if content else None


def repeat(client: Client, act: Callable[[], T], *, progress: Callable[[], int] = int) -> T:
    """Do something that may be repeated until a host answers.

    Args:
        progress: returns a count. After a try that has raised it, the patience begins anew, and
            even a connection that fell silent is replaced.

    Raises:
        Error: what the host says; ConnectionError when none was ever there, or for too long.
    """

    def without_waits() -> Steps[T]:
        yield from ()
        return act()

    return finish(repeat_steps(client, without_waits, progress=progress))


def repeat_steps(
    client: Client,
    act: Callable[[], Steps[T]],
    *,
    progress: Callable[[], int] = int,
    follows: bool = False,
    limit_s: float | None = None,
) -> Steps[T]:
    """``repeat`` as steps (``waiting.py``).

    Args:
        follows: the caller waits for work that goes on without a leader, so it waits for one too.
        limit_s: how long a lost host or leader is waited for, in place of ``AGAIN_S``.
    """
    lost = None  # Counted from then: a build or a wait may have taken long before it.
    failures = 0
    furthest = first = progress()
    waits_for_leader = client.is_of_container or limit_s is not None
    while True:
        try:
            return (yield from act())
        except (ConnectionError, DaemonStoppedError, TimeoutError) as error:
            if (reached := progress()) > furthest:
                furthest, lost = reached, None
            elif isinstance(error, TimeoutError):
                raise
            if lacks_leader(error) and follows and time.monotonic() < current_deadline_s():
                warn_once(f"{error.text}; waiting for it")
                lost = None
            elif lacks_leader(error) and furthest == first and not waits_for_leader:
                raise
            lost = lost or time.monotonic()
            again_s = (limit_s or AGAIN_S) if client.was_answered else 0.0
            if client.is_of_container:
                again_s = CONTAINER_AGAIN_S
            if is_final(error) or time.monotonic() >= lost + again_s:
                raise
            failures += 1
            yield from pause(backoff_s(failures, PAUSE_S, PAUSE_S_MAX))


def sandbox_steps(
    client: Client,
    act: Callable[[], Steps[T]],
    *,
    on_doubt: Callable[[], None] = lambda: None,
    follows: bool = False,
) -> Steps[T]:
    """Do something with a sandbox, and pause while its daemon restarts or the leader changes.

    Args:
        act: must do no harm if it is repeated.
        on_doubt: is called after each attempt that has failed, but may have taken effect.
        follows: as for ``repeat_steps``.
    """
    failures_s: list[float] = []

    def attempt() -> Steps[T]:
        try:
            return (yield from act())
        except (ConnectionError, DaemonStoppedError) as error:
            if not isinstance(error.__cause__, (ConnectionRefusedError, FileNotFoundError)):
                on_doubt()
            failures_s.append(time.monotonic())
            if failures_s[-1] - failures_s[0] > QUIET_S:
                warn_once(f"{error.text}; waiting for it")
            raise

    return repeat_steps(client, attempt, follows=follows, limit_s=SANDBOX_AGAIN_S)


def ask_sandbox_steps(
    client: Client,
    method: str,
    path: str,
    body: object = None,
    *,
    timeout: float = REQUEST_TIMEOUT_S,
    done_if: Callable[[Error], bool] = lambda _: False,
    follows: bool = False,
) -> Steps[Any]:
    """Return the answer to a request about a sandbox, as ``sandbox_steps`` does.

    Args:
        done_if: recognises the error with which the request fails once it has taken effect. After
            an attempt whose answer was lost, that error gives None.
    """
    doubts: list[bool] = []
    try:
        return (
            yield from sandbox_steps(
                client,
                lambda: client.answer_steps(method, path, body, timeout=timeout),
                on_doubt=lambda: doubts.append(True),
                follows=follows,
            )
        )
    except Error as error:
        if doubts and done_if(error):
            return None
        raise


def request_id() -> str:
    """A new name for one operation."""
    return new_id("rq")


def pack(client: Client, data: bytes) -> dict[str, str]:
    """Bytes as the Value record; large ones are uploaded."""
    if len(data) <= INLINE_MAX:
        return {"data": base64.b64encode(data).decode()}
    digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
    if ask(client, "POST", "/api/v1/blobs/missing", {"digests": [digest]})["missing"]:
        repeat(client, lambda: client.put_blob(digest, data))
    return {"blob": digest}


def unpack(client: Client, value: dict[str, str]) -> bytes:
    """The bytes of a Value record."""
    blob = value.get("blob")
    return client.get_blob(blob) if blob else base64.b64decode(value.get("data", ""))


def groups(sized: Iterable[tuple[int, Any]]) -> Iterator[list[Any]]:
    """What is stored together, from pairs of a size and what has it."""
    group: list[Any] = []
    total = 0
    for size, item in sized:
        total += min(size, INLINE_MAX)
        if group and (total > GROUP_BYTES or len(group) >= GROUP_VALUES):
            yield group
            group, total = [], min(size, INLINE_MAX)
        group.append(item)
    if group:
        yield group
