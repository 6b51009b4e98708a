"""Carries over the jobs of hostd 0.1.0: those in its state, and those that its clients submit.

Such a job is a detached app with one spawned call of ``hostd.sdk.job.run``. It runs on as that
call, and gets a row among the jobs that follows it, so that it is listed and can be depended on.
"""

from __future__ import annotations

import asyncio
import pickletools
import re
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from hostd.clock import Clock, scaled
from hostd.config import Config
from hostd.errors import CancelledError, Error, FunctionTimeoutError, OutOfMemoryError
from hostd.functions import Scheduler
from hostd.functions.durable import DurableCalls
from hostd.ids import CallId
from hostd.jobs.controller import DAY_US, JobController
from hostd.jobs.job import Job
from hostd.log import get_logger
from hostd.model import FunctionSpec
from hostd.model.apps import JOB_MODULE
from hostd.model.jobs import JobOutcome, JobProgram, JobTerms
from hostd.store import Store
from hostd.store.calls import CallRow
from hostd.store.work.job_records import JobRow
from hostd.store.work.jobs import AddJob, JobStatus, TaskStatus

log = get_logger(__name__)

POLL_INTERVAL_S = scaled(1.0)
_OUTCOMES: dict[object, JobOutcome] = {
    CancelledError.code: "cancelled",
    FunctionTimeoutError.code: "timed_out",
    OutOfMemoryError.code: "out_of_memory",
}


@dataclass(frozen=True)
class CallsAsJobs:
    """Gives each job of hostd 0.1.0 a row among the jobs, and keeps that row up to date."""

    config: Config
    store: Store
    clock: Clock
    dispatcher: Scheduler
    durable: DurableCalls
    job_controller: JobController

    async def carry_over_jobs(self) -> None:
        """Give each a row, and keep that in step with its call. For ever, on the leader."""
        store, seen, read_at = self.store, 0, -1
        followed: set[str] | None = None
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            try:
                if followed is None:
                    jobs = await self.job_controller.ready()
                    followed = {job.id for job in jobs.jobs.values() if job.terms.function_id}
                if read_at != (applied := store.statistics().applied):
                    calls, last = await store.calls.named("job", after=seen)
                    for call in calls:
                        if await self._add(call):
                            followed.add(call.id)
                    seen, read_at = last, applied
                if followed:
                    followed -= await self._follow(followed)
            except Error as error:
                log.info("jobs of hostd 0.1.0 are not carried over yet", why=str(error))

    async def _add(self, call: CallRow) -> bool:
        """Give a call a row if it is a job; whether it is an open one."""
        store = self.store
        kept_us = self.clock.wall_us() - self.config.limits.job_days * DAY_US
        if 0 < call.ended_at_us < kept_us or await store.jobs.get(call.id) is not None:
            return not call.ended_at_us
        spec, app = FunctionSpec(name="job", image_id=""), await store.apps.get(call.app_id)
        if app is not None:
            specs = (await store.apps.definition(app.id, app.version)).functions
            if len(specs) != 1 or (spec := specs[0]).module != JOB_MODULE:
                return False
        elif JOB_MODULE.encode() not in b"".join(await self._result(call)):
            return False  # Its app is forgotten, and only its result could tell.
        *command, directory = await self._arguments(call) or ["/root"]
        status = JobStatus(is_released=True, counts={"queued": 1})
        terms = JobTerms(
            cpu=spec.cpu,
            memory_mib=spec.memory_mib,
            gpu=tuple(spec.gpu),
            hosts=tuple(spec.hosts),
            labels=tuple(spec.labels.items()),
            image_id=spec.image_id,
            time_s=spec.timeout_s,
            retries=spec.retries.max_retries,
            function_id=call.function_id,
        )
        name, environment = ("job", "main") if app is None else (app.name, app.environment)
        program = JobProgram(command=tuple(command), directory=directory, env=spec.env)
        if call.ended_at_us:
            job = Job(JobRow(0, call.id, name, "", "", 0, terms, program, (), "", status))
            job.follow(await self._task(call), 0)
            job.conclude(call.ended_at_us)
            status = job.status
        await store.propose(
            AddJob(
                at_us=call.created_at_us,
                id=call.id,
                name=name,
                owner=call.owner,
                environment=environment,
                terms=terms,
                program=program,
                layers=(),
                status=status,
            )
        )
        return not call.ended_at_us

    async def _arguments(self, call: CallRow) -> list[str]:
        """The texts in the arguments of an open call: its command, then its directory.

        The pickle is only read, never opened.
        """
        texts: list[str] = []
        memo: list[object] = []
        last: object = None
        for _, payload in await self.store.calls.unanswered(call.id, first=0, limit=1):
            with suppress(ValueError, IndexError):
                for code, argument, _ in pickletools.genops(await self.durable.payload(payload)):
                    if code.name == "MEMOIZE":
                        memo.append(last)
                        continue
                    last = memo[argument] if code.name.endswith("BINGET") else argument  # type: ignore[index]
                    texts += [last] if isinstance(last, str) else []
        return texts

    async def _result(self, call: CallRow) -> list[bytes]:
        """The status of a call's result and its fields; nothing without one."""
        for _, result in await self.store.calls.results([(call.id, 0, 1)], limit=1):
            data, fields = await self.durable.payload(result.fields), [result.status.encode()]
            for size in result.sizes:
                fields.append(data[:size])
                data = data[size:]
            return fields
        return []

    async def _task(self, call: CallRow) -> TaskStatus:
        """How the call of a job has ended."""
        if not call.failed and not call.problem:
            return TaskStatus(
                "succeeded", 1, reason="succeeded", outcome="succeeded", exit_status=0
            )
        status, *fields = await self._result(call) or [b""]
        problem = msgspec.json.decode(fields[0]) if status == b"failed" else call.problem or {}
        text = (
            fields[1].decode(errors="replace") if status == b"raised" else problem.get("detail", "")
        )
        if found := re.search(r"ended with exit status (\d+).*", text):
            return TaskStatus(
                "failed", 1, reason=found[0], outcome="failed", exit_status=int(found[1])
            )
        outcome = _OUTCOMES.get(problem.get("code"), "failed")
        if outcome == "cancelled":
            cause = text.rpartition("cancelled: ")[2].removeprefix("cancelled ")
            return TaskStatus("cancelled", 1, reason=f"was cancelled {cause}", outcome=outcome)
        return TaskStatus(
            "failed", 1, reason=f"failed: {text}" if text else "failed", outcome=outcome
        )

    async def _follow(self, call_ids: set[str]) -> set[str]:
        """Bring the rows in step with their calls; those that need it no more."""
        tasks: dict[str, TaskStatus] = {}
        for call in await self.store.calls.find_all([*call_ids]):
            if call.ended_at_us:
                tasks[call.id] = await self._task(call)
            elif (inputs := self.dispatcher.call_inputs(CallId(call.id))) is not None:
                is_running = any(state == "running" for state, _ in inputs.runs)
                tasks[call.id] = TaskStatus("running", 1) if is_running else TaskStatus()
        jobs = await self.job_controller.catch_up()
        for call_id, task in tasks.items():
            if (job := jobs.jobs.get(call_id)) is not None and job.tasks.get(0) != task:
                job.follow(task, self.clock.wall_us() if task.state == "running" else 0)
                jobs.changed(job)
        await self.job_controller.written()
        return {each for each in call_ids if each not in jobs.jobs or jobs.jobs[each].has_ended}
