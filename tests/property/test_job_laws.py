"""Jobs under random events and changes of the leader."""

from collections import Counter
from unittest.mock import patch

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from hostd.jobs import decisions, waiting
from hostd.jobs.job import ENDED
from tests.fakes.job_lab import JobLab, at_once
from tests.fakes.unlike_hosts import host

OUTCOMES = ("succeeded", "failed", "timed_out", "preempted", "interrupted")
KINDS = ("after", "afterany", "afterok", "afternotok", "aftercorr", "singleton")
NUMBERS = st.integers(0, 50)
INDEXES = st.none() | st.integers(0, 3)
has_jobs = precondition(lambda self: self.lab.ids)


class Jobs(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.small = [
            patch.object(waiting, "WINDOW", 2),
            patch.object(decisions, "ROWS_PER_COMMAND", 3),
        ]
        for each in self.small:
            each.start()
        self.lab = JobLab(host("one", cpu=2), host("two", cpu=1))

    def pick(self, number, index=None):
        name = [*self.lab.ids][number % len(self.lab.ids)]
        return name, index if self.lab.job(name).terms.array else None

    @rule(
        owner=st.sampled_from(["ada", "bo"]),
        array=st.sampled_from(["", "", "0-3", "0-3%2"]),
        retries=st.integers(0, 1),
        parts=st.lists(st.tuples(st.sampled_from(KINDS), NUMBERS), max_size=2),
        separator=st.sampled_from(",?"),
    )
    def submit(self, owner, array, retries, parts, separator):
        lab, texts = self.lab, []
        for kind, number in parts if lab.ids else ():
            target = lab.job(self.pick(number)[0])
            if kind != "aftercorr" or (array and target.terms.array):
                texts.append(kind if kind == "singleton" else f"{kind}:{target.id}")
        terms = {"array": array, "retries": retries, "dependency": separator.join(texts)}
        lab.submit(f"j{len(lab.ids)}", shown_as="same", owner=owner, **terms)

    @rule(number=NUMBERS, outcome=st.sampled_from(OUTCOMES), is_heard=st.booleans())
    def end(self, number, outcome, is_heard):
        if running := at_once(self.lab.records.unsettled()):
            attempt = running[number % len(running)]
            self.lab.report(attempt, attempt.stop or outcome)
        self.lab.settle() if is_heard else self.lab.new_leader()

    @has_jobs
    @rule(number=NUMBERS, index=INDEXES)
    def cancel(self, number, index):
        name, index = self.pick(number, index)
        if not self.lab.job(name).has_ended:
            self.lab.cancel(name, index)

    @has_jobs
    @rule(number=NUMBERS, index=INDEXES)
    def rerun(self, number, index):
        name, index = self.pick(number, index)
        job = self.lab.job(name)
        if job.has_ended or not job.status.is_cancelled:
            self.lab.rerun(name, index)

    @has_jobs
    @rule(number=NUMBERS, priority=st.integers(-1, 1), is_held=st.booleans())
    def reorder(self, number, priority, is_held):
        def change(job):
            job.set_priority(priority)
            job.hold("held") if is_held else job.unhold(self.lab.clock.wall_us())

        if not self.lab.job(name := self.pick(number)[0]).has_ended:
            self.lab.change(name, change)

    @has_jobs
    @rule(number=NUMBERS, index=INDEXES, cpu=st.sampled_from([0.5, 1, 2]))
    def resize(self, number, index, cpu):
        name, index = self.pick(number, index)
        job = self.lab.job(name)
        if not (job.has_ended or any(self.lab.open.attempts_of(job, index))):
            self.lab.update(name, index, cpu=cpu)

    @invariant()
    def each_attempt_holds_what_its_task_asks_for(self):
        for key, each in self.lab.open.running.items():
            held = self.lab.allocator.ledger.allocations[key].held
            assert held.cpu == each.job.terms.of_task(each.row.position).cores

    @rule(is_away=st.booleans(), seconds=st.sampled_from([1, 100, 4_000]))
    def let_time_pass(self, is_away=False, seconds=4_000):
        self.lab.away = {"two"} if is_away else set()
        self.lab.hosts.change("two", closed="away" if is_away else "", is_reachable=not is_away)
        self.lab.settle(seconds)

    @invariant()
    def the_store_has_what_the_leader_has(self):
        lab = self.lab
        for name, job_id in lab.ids.items():
            stored, known = lab.stored_job(job_id), lab.open.jobs.get(job_id)
            assert stored.has_ended == (known is None)
            assert known is None or (known.status, known.tasks) == (stored.status, stored.tasks)
            assert sum(stored.status.counts.values()) == len(stored.array.indexes)
            assert stored.has_ended == (stored.status.state in ENDED)
            running = [index for index, task in stored.tasks.items() if task.state == "running"]
            assert lab.running(name) == running
            assert len(running) <= stored.array.at_once
        assert lab.allocator.ledger.allocations.keys() == lab.open.running.keys()
        assert +lab.open.counts == Counter(job.owner for job in lab.open.jobs.values())

    def teardown(self):
        """When hosts answer and nothing is held, every job ends."""
        lab = self.lab
        try:
            for name in lab.ids:
                if not lab.job(name).has_ended:
                    lab.change(name, lambda job: job.unhold(lab.clock.wall_us()))
            self.let_time_pass()
            while running := at_once(lab.records.unsettled()):
                for attempt in running:
                    lab.report(attempt, "succeeded")
                lab.settle()
            assert not lab.open.jobs
            assert not lab.allocator.queue
        finally:
            for each in self.small:
                each.stop()


TestJobs = Jobs.TestCase
TestJobs.settings = settings(max_examples=40, stateful_step_count=30, deadline=None)
