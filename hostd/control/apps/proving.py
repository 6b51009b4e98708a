"""Decides which functions a deployment must start before it is published, and waits for them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from hostd.agent.functions.survivors import web_methods
from hostd.clock import Clock, scaled
from hostd.errors import ExecutionError, ResourceExhaustedError
from hostd.functions import Scheduler
from hostd.functions.failures import headline
from hostd.functions.proofs import Failure, Proof
from hostd.model import FunctionSpec
from hostd.shared.units import spell_duration

POLL_S = 0.01
PLACE_WAIT_S = scaled(60.0)
START_WAIT_S = scaled(900.0)
"""A function's own ``startup_timeout`` usually ends its start before this limit does."""
ROLLBACK_PLACE_WAIT_S = scaled(10.0)


@dataclass(frozen=True, slots=True)
class Waits:
    """How long a deployment waits for its functions to get places, and in all."""

    place_s: float = PLACE_WAIT_S
    total_s: float = START_WAIT_S
    is_required: bool = True
    """If this is false, the version is published when the time is up."""

    @classmethod
    def of(cls, wait_s: float | None) -> Waits | None:
        """Return the limits that a request asks for, or None if nothing is to be started."""
        if wait_s is None:
            return cls()
        return cls(wait_s, wait_s) if wait_s else None


ROLLBACK = Waits(place_s=ROLLBACK_PLACE_WAIT_S, is_required=False)
"""A full lab must not keep anybody from returning to a version that has run before."""


def is_unattended(spec: FunctionSpec) -> bool:
    """Return whether a function has a schedule or an endpoint, so that it runs without a client."""
    return spec.schedule is not None or bool(web_methods(spec))


def to_prove(new: Sequence[FunctionSpec], old: Sequence[FunctionSpec]) -> dict[str, bool]:
    """Return the names of the functions to start, each with whether its import is enough.

    These are the changed scheduled functions and endpoints. A scheduled function may call the app's
    other functions, so their modules are imported too, once for each image.
    """
    before = {spec.name: spec for spec in old}
    changed = [spec for spec in new if spec != before.get(spec.name)]
    started = [spec for spec in changed if is_unattended(spec)]
    found = dict.fromkeys((spec.name for spec in started), False)
    if any(spec.schedule is not None for spec in new):
        imported = {_import_of(spec) for spec in started}
        for spec in changed:
            if _import_of(spec) not in imported:
                imported.add(_import_of(spec))
                found[spec.name] = True
    return found


def _import_of(spec: FunctionSpec) -> tuple[object, ...]:
    return spec.image_id, spec.module, spec.serialized, tuple(spec.source)


async def wait_for_proofs(
    dispatcher: Scheduler, clock: Clock, proofs: Sequence[Proof], waits: Waits, unchanged: str
) -> None:
    """Return when all functions have started.

    Args:
        unchanged: a clause that tells the user what runs if the deployment fails.

    Raises:
        ExecutionError: a function does not start, or not in time.
        ResourceExhaustedError: the lab has had no place for one.
    """
    began_us = placed_us = clock.monotonic_us()
    while True:
        for proof in proofs:
            proof.advance()
        if failures := [failure for proof in proofs if (failure := proof.failure)]:
            raise _refusal(failures, unchanged)
        pending = [proof for proof in proofs if proof.is_pending]
        if not pending:
            return
        now_us = clock.monotonic_us()
        if not all(proof.request_id for proof in pending):
            placed_us = now_us  # The others may be waiting for this start to end.
        waited_s = (now_us - began_us) / 1e6
        if waited_s > waits.total_s or now_us - placed_us > waits.place_s * 1e6:
            if waits.is_required:
                raise _late(dispatcher, pending[0], waited_s, unchanged)
            return
        await asyncio.sleep(POLL_S)


def _refusal(failures: Sequence[Failure], unchanged: str) -> ExecutionError:
    first = failures[0]
    causes = "; ".join(f"{each.function}: {headline(each.error)}" for each in failures)
    hints = [
        first.error.hint,
        first.container_id and f"hostctl logs {first.container_id} shows more",
    ]
    return ExecutionError(
        f"the new version does not start, so {unchanged}: {causes}",
        hint="; ".join(filter(None, hints)) or None,
    )


def _late(
    dispatcher: Scheduler, proof: Proof, waited_s: float, unchanged: str
) -> ExecutionError | ResourceExhaustedError:
    waited = spell_duration(round(waited_s))
    hint = "hostctl deploy --wait 30m waits longer, and --wait 0 publishes the version untested"
    if proof.request_id is None:
        text = f"{proof.name} has not started within {waited}, so {unchanged}"
        return ExecutionError(text, hint=hint)
    why = dispatcher.why_waiting(proof.request_id)
    text = f"{proof.name} has got no place for a test start within {waited}, so {unchanged}"
    return ResourceExhaustedError(f"{text}: {why}" if why else text, hint=hint)
