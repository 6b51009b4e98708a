"""Calls of deployed functions with JSON, for clients in any language.

Such a call is a durable one whose payloads are ``JSON_MAGIC`` and JSON in place of a pickle; the
runner answers in the form in which it was asked. Nothing is unpickled here.
"""

from __future__ import annotations

import asyncio
import base64
from contextlib import suppress
from dataclasses import dataclass
from itertools import accumulate, pairwise
from typing import Any

import msgspec
from msgspec.structs import replace

from hostd.control.apps.call_states import state_of
from hostd.control.apps.validation import check_arguments, mismatch_of
from hostd.control.notify.webhook import signing_key
from hostd.errors import (
    DeserializationError,
    InvalidError,
    NotFoundError,
    OutputExpiredError,
    RemoteError,
    to_problem,
)
from hostd.functions import Scheduler
from hostd.functions.durable import DurableCalls
from hostd.functions.variants import Reference
from hostd.ids import CallId, FunctionId
from hostd.model import FunctionDefinition, FunctionSpec, JSONCall, JSONResult, MethodSpec, Schema
from hostd.runner.envelope import JSON_MAGIC
from hostd.runtime.attachments import Attachments
from hostd.store import Store
from hostd.store.apps import AppRow
from hostd.store.calls import CallRow, ResultRow


@dataclass(frozen=True)
class JSONCalls:
    """Calls functions with JSON arguments, and returns their results as JSON."""

    store: Store
    attachments: Attachments
    dispatcher: Scheduler
    durable: DurableCalls

    def find_function(self, row: AppRow, name: str) -> tuple[FunctionDefinition, str]:
        """The function or class that a name means, and the method."""
        known: dict[str, tuple[FunctionDefinition, FunctionSpec | MethodSpec]] = {}
        for info in self.dispatcher.app(row.id).functions:
            function = self.dispatcher.definition(FunctionId(info.id))
            known |= {f"{info.name}.{each.name}": (function, each) for each in info.methods}
            if not function.spec.is_class:
                known[info.name] = (function, function.spec)
        if name not in known:
            raise NotFoundError(
                f"app {row.name} in environment {row.environment} has no function {name[:200]}",
                hint=f"it has {', '.join(sorted(known)) or 'none'}",
            )
        function, spec = known[name]
        if spec.web is not None:
            raise InvalidError(f"{name} is a web endpoint", hint="hostctl endpoint list says where")
        if spec.is_generator:
            raise InvalidError(
                f"{name} streams values", hint="use remote_gen, or let it return a list"
            )
        return function, spec.name if isinstance(spec, MethodSpec) else ""

    async def spawn(
        self, target: tuple[FunctionDefinition, str], call: JSONCall, payload: bytes, owner: str
    ) -> CallId:
        """Check the arguments of a call against its function's signature, and begin it."""
        function, method = target
        if (signature := function.spec.signatures.get(method)) is not None:
            name = f"{function.spec.name}.{method}" if method else function.spec.name
            await asyncio.to_thread(check_arguments, name, signature, call)
        if call.callback_url:
            await signing_key(self.attachments, function.spec.secrets)
        call_id = await self.durable.spawn(
            _reference(function, method, call),
            [payload],
            key=call.key,
            callback_url=call.callback_url,
            owner=owner,
        )
        if call.wait_s:
            self.dispatcher.mark_awaited(call_id)
        return call_id

    async def result_of(self, row: CallRow) -> JSONResult:
        """How a call has ended, with what its code returned or raised.

        Raises:
            OutputExpiredError: that is not kept any more.
            InvalidError: it is a pickle.
        """
        outcome = outcome_of(row)
        if row.is_expired:
            raise OutputExpiredError(
                f"the result of call {row.id} is gone: it was purged, or has expired"
            )
        if row.kind == "map":
            raise _pickled(row)
        if not row.answered:
            return outcome
        [(_, result)] = await self.store.calls.results([(row.id, 0, 1)], limit=1)
        data = await self.durable.payload(result.fields)
        if result.status != "ok":
            return replace(outcome, error=_problem(result, data))
        if not data.startswith(JSON_MAGIC):
            raise _pickled(row)
        try:
            # Checked, since a container may send anything, but not taken apart.
            value = msgspec.json.decode(memoryview(data)[len(JSON_MAGIC) :], type=msgspec.Raw)
        except (ValueError, RecursionError) as error:
            raise DeserializationError(
                f"the result of call {row.id} is not JSON: {error}"
            ) from None
        if (returns := await self.returns_of(row)) != Schema():
            outcome = replace(
                outcome, mismatch=await asyncio.to_thread(mismatch_of, returns, value)
            )
        return replace(outcome, result=value)

    async def returns_of(self, row: CallRow) -> Schema:
        """What the function said that it returns when it was called.

        Empty when that is not known.
        """
        reference = Reference.parse(row.function_id)
        name = row.function.removesuffix(f".{reference.method}")
        with suppress(NotFoundError):
            versions = await self.store.apps.versions(row.app_id)
            then = next((each for each in versions if each.at_us <= row.created_at_us), None)
            if then is None or (then is versions[0] and self.dispatcher.has_app(row.app_id)):
                specs = [self.dispatcher.definition(reference.function_id).spec]
            else:
                specs = (await self.store.apps.definition(row.app_id, then.version)).specs()
            for spec in specs:
                if spec.name == name and reference.method in spec.signatures:
                    return spec.signatures[reference.method].returns
        return Schema()


def _reference(function: FunctionDefinition, method: str, call: JSONCall) -> FunctionId:
    """As the SDK writes it (``functions/variants.py``), so that both share containers."""
    if not method:
        if call.parameters:
            raise InvalidError(
                f"{function.spec.name} is no class: it has no parameters", hint="use kwargs"
            )
        return function.id
    text = msgspec.json.encode({"options": {}, "parameters": call.parameters}, order="sorted")
    variant = "+" + base64.urlsafe_b64encode(text).decode().rstrip("=") if call.parameters else ""
    return FunctionId(f"{function.id}{variant}:{method}")


def outcome_of(row: CallRow) -> JSONResult:
    """How a call has ended, without what its code returned or raised."""
    return JSONResult(id=row.id, function=row.function, state=state_of(row), error=row.problem)


def _pickled(row: CallRow) -> InvalidError:
    return InvalidError(
        f"call {row.id} was made from Python: its results are pickled",
        hint=f"hostctl attach {row.id} prints them",
    )


def _problem(result: ResultRow, data: bytes) -> dict[str, Any]:
    if result.status != "raised":
        return msgspec.json.decode(data[: result.sizes[0]], type=dict[str, Any])
    spans = pairwise(accumulate(result.sizes[:3], initial=0))
    kind, message, text = (data[begin:end].decode(errors="replace") for begin, end in spans)
    return to_problem(RemoteError(f"{kind}: {message}", type_name=kind, traceback=text))
