"""Runs the failed and cancelled inputs of a durable call again."""

from __future__ import annotations

from dataclasses import dataclass

from hostd.control.apps.calls import Calls
from hostd.control.apps.deployments import CALLS_ARE_DONE, Deployments
from hostd.errors import ConflictError, NotFoundError, OutputExpiredError
from hostd.functions import Scheduler
from hostd.functions.durable import DurableCalls
from hostd.functions.variants import Reference
from hostd.ids import AppId, FunctionId
from hostd.model import DeployRequest
from hostd.model.calls import RetriedCall
from hostd.store import Store
from hostd.store.apps import AppRow
from hostd.store.calls import CallRow


@dataclass(frozen=True)
class CallRetries:
    """Checks that a call can run again, and brings its detached app back for that."""

    store: Store
    calls: Calls
    dispatcher: Scheduler
    durable: DurableCalls
    deployments: Deployments

    async def find(self, ref: str) -> CallRow:
        """Return a call that has inputs to run again.

        Raises:
            ConflictError: it is not durable, has not ended, or has succeeded.
            OutputExpiredError: its arguments are gone.
        """
        call = await self.calls.find_call(ref)
        row = (await self.store.calls.known([call.id])).get(call.id)
        if row is None:
            raise ConflictError(
                f"{call.id} is no durable call, so the lab does not have its arguments",
                hint="calls of spawn(), spawn_map() and maps of hostctl run --detach are durable",
            )
        if not row.ended_at_us:
            row = await self.durable.settled(row.id)
        if not row.ended_at_us:
            raise ConflictError(
                f"call {row.id} has not ended",
                hint=f"wait for it, or end it with hostctl calls cancel {row.id}",
            )
        if row.is_expired:
            raise OutputExpiredError(
                f"the inputs of call {row.id} are gone: they were purged, or have expired"
            )
        if row.answered - row.failed == row.inputs:
            raise ConflictError(f"call {row.id} has no failed or cancelled input")
        return row

    async def ended_app(self, call: CallRow) -> tuple[AppRow, DeployRequest] | None:
        """Return a call's detached app that has ended by itself, with the request to start it."""
        app = await self.store.apps.get(call.app_id)
        if app is None or app.state != "stopped" or app.reason != CALLS_ARE_DONE:
            return None
        specs = (await self.store.apps.definition(app.id, app.version)).specs()
        wanted = DeployRequest(
            name=app.name, environment=app.environment, functions=specs, kind="detached"
        )
        return app, wanted

    async def function_of(
        self, call: CallRow, ended_app: tuple[AppRow, DeployRequest] | None
    ) -> tuple[AppId, FunctionId]:
        """Return where the call will run. The caller has checked the right to start the app."""
        app_id, function_id = call.app_id, call.function_id
        if ended_app is not None:
            app_id, function_id = await self._start_again(call, *ended_app)
        try:
            self.dispatcher.definition(function_id)
        except NotFoundError:
            raise ConflictError(
                f"function {call.function} of call {call.id} does not run any more",
                hint="its app was stopped, or has no such function now; spawn the inputs again",
            ) from None
        return app_id, function_id

    async def retry(self, call: CallRow, app_id: AppId, function_id: FunctionId) -> RetriedCall:
        """Open the call again."""
        await self.durable.retry(call, app_id, function_id)
        inputs = call.inputs - call.answered + call.failed
        return RetriedCall(id=call.id, app_id=app_id, inputs=inputs)

    async def _start_again(
        self, call: CallRow, app: AppRow, wanted: DeployRequest
    ) -> tuple[AppId, FunctionId]:
        old_id = Reference.parse(call.function_id).function_id
        names = {each: name for name, each in (await self.store.apps.functions(app.id)).items()}
        published = await self.deployments.publish("", wanted, app.owner)
        new_id = published.functions[names[old_id]]
        return published.app_id, FunctionId(call.function_id.replace(old_id, new_id, 1))
