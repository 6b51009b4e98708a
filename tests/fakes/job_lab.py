"""The leader's jobs over a real scheduler and the real tables, with hosts that the test plays."""

import itertools
from types import SimpleNamespace

from msgspec.structs import replace

from hostd.ids import new_id
from hostd.jobs.controller import JobController
from hostd.jobs.decisions import Decisions
from hostd.jobs.job import Job
from hostd.jobs.open_jobs import HostState, OpenJobs
from hostd.jobs.options import parse_array
from hostd.jobs.task_options import for_all_tasks, with_task
from hostd.model.jobs import JobProgram, JobTerms, JobUpdate
from hostd.runtime.patience import Patience
from hostd.store import domains, schema
from hostd.store.work import job_actions, jobs
from hostd.store.work.job_records import JobRecords
from tests.fakes.unlike_hosts import UnlikeHosts
from tests.support.databases import in_memory

PATIENCE = Patience(60, 1_800)


def at_once(coroutine):
    """The result of a coroutine that never waits."""
    try:
        coroutine.send(None)
    except StopIteration as done:
        return done.value
    raise AssertionError("it waited")


class JobLab:
    """Jobs are known by their names; ``{name}`` in a dependency is the id."""

    def __init__(self, *hosts):
        self.hosts = UnlikeHosts(*hosts)
        self.clock, self.allocator = self.hosts.clock, self.hosts.allocator
        self.db = in_memory()
        schema.migrate(self.db, identity="lab")
        self.records = JobRecords(self)
        self.actions = job_actions.JobActions(self)
        self.ids = {}
        self.away, self.removed, self.drained = set(), set(), set()
        self._indexes = itertools.count(1)
        self.open = None
        self.new_leader()

    async def rows(self, sql, parameters=()):
        return self.db.execute(sql, tuple(parameters)).fetchall()

    async def batches(self, sql, parameters=()):
        yield await self.rows(sql, parameters)

    def apply(self, command):
        return domains.apply(self.db, next(self._indexes), domains.decode(domains.encode(command)))

    def new_leader(self):
        """What was decided and not stored is lost."""
        if self.open is not None:
            self.open.close()
        self.allocator.reset()
        self.epoch = self.apply(jobs.LeadJobs(at_us=0))
        self.open = OpenJobs(self.allocator, self.clock, self._host, lambda: None)
        self.allocator.on_preempt = self.open.preempt
        unused = dict.fromkeys(("allocator", "wakeups", "clock", "host", "refused"))
        self._reader = JobController(
            store=SimpleNamespace(jobs=self.records), kept_days=None, **unused
        )
        attempts = {}
        for row in at_once(self.records.unsettled()):
            attempts.setdefault(row.job_id, []).append(row)
        at_once(self._reader._read_new(self.open, attempts))
        self.settle()

    def _host(self, host_id):
        is_there = host_id not in self.away | self.removed
        flags = is_there, host_id in self.removed, host_id in self.drained
        return HostState(host_id, *flags, PATIENCE.wait_s)

    def settle(self, seconds=0.01):
        for row in at_once(self.records.just_ended()):
            self.open.settle(row)
        at_once(self._reader._read_new(self.open, {}))
        self.hosts.timers.advance(seconds)
        self.open.tick()
        self.hosts.timers.advance(0.3)
        decisions, self.open.decisions = self.open.decisions, Decisions()
        now_us = self.clock.wall_us()
        for command in decisions.commands(self.epoch, now_us):
            self.apply(command)
        self.open.stored(decisions)
        self.allocator.check()

    def add(self, name, *, owner="ada", dependency="", priority=0, shown_as=None, **terms):
        """Store a job; the leader has not read it yet."""
        self.ids[name] = new_id("fc")
        counts = {"queued": len(parse_array(terms.get("array", "")).indexes)}
        self.apply(
            jobs.AddJob(
                at_us=self.clock.wall_us(),
                id=self.ids[name],
                name=shown_as or name,
                owner=owner,
                environment="main",
                terms=JobTerms(**terms),
                program=JobProgram(command=("true",)),
                layers=(),
                dependency=dependency.format_map(self.ids),
                status=jobs.JobStatus(priority=priority, is_released=not dependency, counts=counts),
            )
        )

    def submit(self, name, **fields):
        self.add(name, **fields)
        self.settle()

    def status(self, name):
        return at_once(self.records.get(self.ids[name])).status

    def states(self, *names):
        return [self.status(name).state for name in names]

    def attempts(self, name):
        return at_once(self.records.attempts(self.ids[name], limit=10**6))

    def running(self, name):
        """The indexes of its tasks that a host runs."""
        return [each.position for each in self.attempts(name) if not each.ended_at_us]

    def report(self, attempt, outcome):
        status = {"succeeded": 0, "failed": 3}.get(outcome)
        now_us = self.clock.wall_us()
        end = jobs.AttemptEnd(attempt.container_id, now_us, outcome, outcome, status)
        self.apply(jobs.ReportJobAttempts(at_us=now_us, ends=(end,)))

    def end(self, name, outcome="succeeded", index=None):
        """Its hosts end what they run of a job, or of one task."""
        found = [
            a for a in self.attempts(name) if not a.ended_at_us and index in (None, a.position)
        ]
        assert found, f"{name} does not run"
        for attempt in found:
            self.report(attempt, outcome)
        self.settle()

    def stored_job(self, job_id):
        return Job(at_once(self.records.get(job_id)), at_once(self.records.tasks([job_id])))

    def job(self, name):
        return self.open.jobs.get(self.ids[name]) or self.stored_job(self.ids[name])

    def change(self, name, change):
        change(job := self.job(name))
        self.open.changed(job)
        self.settle()

    def cancel(self, name, index=None, user="bo"):
        self.open.cancel(self.job(name), index, user)
        self.settle()

    def rerun(self, name, index=None):
        job = self.job(name)
        targets = {
            key: self.stored_job(key) for key in self.open.dependencies.unknown(job.dependency)
        }
        self.open.rerun(job, index, targets)
        self.settle()

    def update(self, name, index=None, **terms):
        """Change the terms of a job or of one task."""
        row, wanted = at_once(self.records.get(self.ids[name])), JobUpdate(**terms)
        new = row._replace(terms=replace(row.terms, **terms))
        new = for_all_tasks(new, wanted) if index is None else with_task(row, index, new, wanted)
        revision = job_actions.Revision(
            job_id=row.id,
            at_us=self.clock.wall_us(),
            user="ada",
            terms=new.terms,
            program=new.program,
            layers=new.layers,
        )
        self.change(name, lambda job: self.open.revise(job, revision, index))

    def notices(self):
        names = {job_id: name for name, job_id in self.ids.items()}
        return [(names[a], b) for a, b in self.db.execute("SELECT job_id, event FROM job_notices")]
