"""What is said of failures that no caller may see: lines for the log, and crash loops. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from hostd.clock import scaled
from hostd.errors import Error
from hostd.functions.calls import Call
from hostd.functions.container import Container
from hostd.functions.dispatch import Pool
from hostd.functions.failed_starts import DURABLE_WAIT_US, has_waiting_backlog
from hostd.model.problems import AppProblem
from hostd.runner.missing import hint_for
from hostd.shared.units import spell_microseconds as span

TRACEBACK_CHARS_MAX = 16_000
LOOP_CRASHES = 2
"""So many containers in a row must crash for a loop."""
STEADY_US = round(scaled(30.0) * 1e6)
"""A container that has been ready for so long ends a loop."""


def is_unattended(call: Call) -> bool:
    """Whether no program may be there to show its exception: it is spawned, or a web request."""
    spec = call.pool.function.spec
    is_web = spec.web or any(each.web for each in spec.methods if each.name == call.method)
    return call.is_durable or bool(is_web)


def raised_problem(fields: Sequence[bytes], *, detail_chars: int) -> dict[str, object]:
    """The record of an exception, from the fields of a ``raised`` output."""
    names, message, traceback = (bytes(each).decode(errors="replace") for each in fields[:3])
    kind = names.partition("\0")[0]
    if len(traceback) > TRACEBACK_CHARS_MAX:
        half = TRACEBACK_CHARS_MAX // 2
        traceback = f"{traceback[:half]}\n…\n{traceback[-half:]}"
    hint = hint_for(kind, message)
    return {
        "code": "remote_raised",
        "detail": f"{kind}: {message[:detail_chars]}" if message else kind,
        "exception": kind,
        "traceback": traceback,
        **({"hint": hint} if hint else {}),
    }


def log_lines(text: object, hint: object) -> list[str]:
    """An error as the log has it."""
    return [
        *str(text)[: 2 * TRACEBACK_CHARS_MAX].splitlines(),
        *([f"hint: {hint}"] if hint else []),
    ]


def headline(error: Error) -> str:
    """The first line of an error, and the last one of its traceback if that says more."""
    first, *rest = error.text.splitlines() or [""]
    said = rest[-1].partition(": ")[2] if rest else ""
    return (f"{first}: {said}" if said and said not in first else first)[:500]


def note_sign_of_life(container: Container, now_us: int) -> None:
    """End a crash loop, because a container has answered. A server must also have lasted."""
    pool = container.pool
    if not pool.is_server or now_us - container.ready_us > STEADY_US:
        pool.crashes, pool.last_crash = 0, None


def crash_loop(pool: Pool, now_us: int) -> AppProblem | None:
    """The problem of a function whose containers end again and again before they answer."""
    if pool.crashes < LOOP_CRASHES or pool.last_crash is None:
        return None
    if any(
        each.ready_us and now_us - each.ready_us > STEADY_US for each in pool.containers.values()
    ):
        return None
    container_id, at_us, error = pool.last_crash
    meanwhile = "; the previous version still answers" if pool.stand_in is not None else ""
    if has_waiting_backlog(pool, now_us):
        meanwhile += f"; its spawned inputs wait for up to {span(DURABLE_WAIT_US)}"
    return AppProblem(
        id=pool.function.id,
        kind="crash_loop",
        app_id=pool.function.app_id,
        function=pool.name,
        owner=pool.owner,
        text=f"{pool.crashes} containers in a row crashed: {headline(error)}{meanwhile}",
        at_us=at_us,
        see=container_id,
    )
