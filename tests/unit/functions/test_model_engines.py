"""The pool of a served model, with engines that batch and queue in virtual time."""

import itertools
import json
import random
from collections import Counter, deque
from functools import partial

import pytest

from hostd.functions.models.probes import PAYLOAD
from hostd.ids import new_id
from hostd.model import WebSpec
from tests.fakes.fake_launcher import RecordingSink

TOKEN_S, START_S = 0.02, 90


class Engine:
    """It works on so many requests at once, and queues the others in their order."""

    def __init__(self, lab, container):
        self.lab, self.container = lab, container
        self.waiting, self.running, self.seen = deque(), set(), set()
        self.most_running = self.probes = 0

    def look(self):
        for token, payload in list(self.container.inputs.items()):
            if token not in self.seen:
                self.seen.add(token)
                ahead = self.running | {each[0] for each in self.waiting}
                self.waiting.append((token, payload, ahead, self.lab.now_s))
        while self.waiting and len(self.running) < self.lab.batch:
            token, payload, ahead, sent_s = self.waiting.popleft()
            self.running.add(token)
            self.most_running = max(self.most_running, len(self.running))
            takes_s = self.lab.probe_s if payload == PAYLOAD else float(payload)
            self.lab.one.timers.call_later(
                takes_s, partial(self.end, token, payload, ahead, sent_s)
            )

    def end(self, token, payload, ahead, sent_s):
        self.running.remove(token)
        took_us = round((self.lab.now_s - sent_s) * 1e6)
        if payload == PAYLOAD:
            self.probes += 1
            ended = ahead - self.running
            seen = [len(ahead), len(ended), took_us] if self.lab.answers_probes else None
            self.container.answer("yield", json.dumps(seen).encode(), token=token)
        self.container.answer(token=token, run_us=took_us)
        self.lab.look()


class Lab(RecordingSink):
    def __init__(self, one, batch, **fields):
        super().__init__()
        self.one, self.batch = one, batch
        self.probe_s, self.answers_probes = TOKEN_S, True
        self.engines, self.then = {}, {}
        self.answered = Counter()
        self.function = one.function(
            env={"HOSTD_MODEL_NAME": "judge"},
            web=WebSpec(kind="server", port=8000),
            inputs_max=288,
            timeout_s=86_400.0,
            **{"max_containers": 1, "cpu": 1.0, **fields},
        )

    @property
    def now_s(self):
        return self.one.clock.monotonic_us() / 1e6

    @property
    def only(self):
        (engine,) = self.engines.values()
        return engine

    def look(self):
        for container in self.one.launcher.live:
            if container.id not in self.engines:
                self.engines[container.id] = Engine(self, container)
                self.one.timers.call_later(START_S, container.ready)
        for engine in self.engines.values():
            engine.look()

    def run(self, seconds):
        for _ in range(round(seconds / 0.05)):
            self.look()
            self.one.timers.advance(0.05)

    def ask(self, person, seconds, session="", then=None):
        call_id, scheduler = new_id("fc"), self.one.scheduler
        self.then[call_id] = person, then
        scheduler.open_call(call_id, self.function, "unary", self, person=person, session=session)
        scheduler.add_inputs(call_id, [str(seconds).encode()], last=True)
        return call_id

    def done(self, call_id, *_):
        person, then = self.then.pop(call_id)
        self.answered[person] += 1
        if then is not None:
            then()

    def keep_asking(self, person, clients, seconds, session=""):
        def again():
            self.ask(person, seconds(), session, again)

        for _ in range(clients):
            again()

    def wait_of(self, person):
        """Ask a short question, and return how long its answer takes."""
        begun_s, call_id = self.now_s, self.ask(person, TOKEN_S)
        while call_id in self.then:
            self.run(0.05)
        return self.now_s - begun_s

    def engine_of(self, call_id):
        return self.one.scheduler._engine.answers.calls[call_id].container_id


def lengths(kind):
    """Answers take two seconds on average."""
    chance = random.Random(1)
    return {"equal": lambda: 2.0, "mixed": lambda: chance.expovariate(1 / 2)}[kind]


@pytest.mark.parametrize("kind", ["equal", "mixed"])
@pytest.mark.parametrize("batch", [2, 3, 4, 8, 32, pytest.param(256, marks=pytest.mark.long)])
async def test_a_batch_fills_the_engine_and_a_colleague_passes_it(one, batch, kind):
    lab = Lab(one, batch)
    lab.keep_asking("ada", 1_500, lengths(kind))
    lab.run(START_S + 2)
    assert lab.only.most_running == batch
    waits = [lab.run(1.3) or lab.wait_of("bo") for _ in range(15)]
    assert sum(waits) / len(waits) <= 2.5
    assert max(waits) <= (3.0 if kind == "equal" else 6.0)
    before = lab.answered["ada"]
    lab.run(20)
    assert lab.answered["ada"] - before >= 0.85 * 10 * batch - 5


async def test_an_engine_whose_probes_take_as_long_as_its_answers_is_filled(one):
    lab = Lab(one, 64)
    lab.probe_s = 0.1
    lab.keep_asking("ada", 500, lambda: 0.1)
    lab.run(START_S + 5)
    assert lab.only.most_running == 64
    assert len(lab.only.container.inputs) <= 3 * 64


async def test_the_window_follows_a_batch_that_has_become_smaller(one):
    lab = Lab(one, 100)
    lab.keep_asking("ada", 500, lengths("equal"))
    lab.run(START_S + 5)
    lab.batch = 16
    lab.run(200)
    assert lab.wait_of("bo") <= 3.0


async def test_an_engine_that_refuses_probes_gets_all_that_is_allowed(one):
    lab = Lab(one, 8)
    lab.answers_probes = False
    lab.keep_asking("ada", 500, lambda: 60.0)
    lab.run(START_S + 30)
    assert (len(lab.only.container.inputs), lab.only.probes) == (256, 1)


async def test_an_engine_is_not_probed_while_nothing_waits(one):
    lab = Lab(one, 8)
    lab.keep_asking("ada", 3, lengths("mixed"))
    lab.run(START_S + 30)
    assert lab.only.probes == 0


async def test_two_people_with_batches_of_any_size_take_turns(one):
    lab = Lab(one, 8)
    lab.keep_asking("ada", 1_000, lengths("equal"))
    lab.keep_asking("bo", 30, lengths("equal"))
    lab.run(START_S + 60)
    assert lab.answered["bo"] == pytest.approx(lab.answered["ada"], rel=0.1)


async def test_a_cancelled_request_does_not_count_as_waiting(one):
    lab = Lab(one, 8)
    calls = [lab.ask(person, 1) for person in ("ada", "ada", "ada", "bo")]
    one.scheduler.cancel_call(calls[1], "its client has gone")
    waiting = [one.scheduler.requests_waiting(lab.function, each) for each in ("ada", "bo", "cy")]
    assert waiting == [2, 1, 0]


@pytest.mark.parametrize("session", ["", "one prompt for all"])
@pytest.mark.parametrize("clients", [32, 64, 300])
async def test_engines_share_the_requests(one, clients, session):
    lab = Lab(one, 32, min_containers=4, max_containers=4)
    lab.run(START_S + 1)
    lab.keep_asking("ada", clients, lengths("mixed"), session)
    lab.run(30)
    counts = [len(each.seen) for each in lab.engines.values()]
    assert min(counts) >= 0.6 * max(counts)


async def test_an_engine_that_starts_later_gets_its_half(one):
    lab = Lab(one, 64, max_containers=2)
    lab.keep_asking("ada", 130, lengths("mixed"))
    lab.run(2 * START_S + 30)
    loads = [len(each.container.inputs) for each in lab.engines.values()]
    assert loads == pytest.approx([65, 65], abs=3)


async def test_a_conversation_stays_until_its_engine_is_much_busier(one):
    lab = Lab(one, 32, min_containers=2, max_containers=2)
    lab.run(START_S + 1)
    other = lab.engine_of(lab.ask("ada", 5))
    home = lab.engine_of(lab.ask("ada", 1, "talk"))
    lab.run(6)
    turns = [lab.engine_of(lab.ask("ada", 9, "talk")) for _ in range(6)]
    assert turns == [home] * 5 + [other]


@pytest.mark.parametrize(("batch", "engines"), [(1, 3), (8, 3), (64, 3), (256, 1)])
async def test_further_engines_start_only_while_requests_wait(one, batch, engines):
    lab = Lab(one, batch, max_containers=3)
    lab.keep_asking("ada", 200, lambda: 2.0)
    lab.run(START_S - 1)
    assert len(lab.engines) == 1
    lab.run(45)
    assert len(lab.engines) == engines


async def test_a_short_burst_starts_no_further_engine(one):
    lab = Lab(one, 8, max_containers=3)
    for _ in range(40):
        lab.ask("ada", 1)
    lab.run(START_S + 30)
    assert (lab.answered["ada"], len(lab.engines)) == (40, 1)


async def test_further_engines_end_when_the_load_is_light(one):
    lab = Lab(one, 8, max_containers=2, scaledown_window_s=20.0)
    for _ in range(900):
        lab.ask("ada", 1)
    lab.run(2 * START_S + 30)
    numbers = itertools.count()
    lab.keep_asking("bo", 1, lambda: 0.5 + next(numbers) % 2)
    lab.run(40)
    assert [each.container.is_told_to_end for each in lab.engines.values()] == [False, True]
