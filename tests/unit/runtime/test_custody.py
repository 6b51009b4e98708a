"""Containers whose leader is lost: who follows them then, over real connections between two hosts."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from hostd.agent.functions.custody import Custody
from hostd.agent.functions.events import LOST
from hostd.agent.functions.remote_launcher import ACKNOWLEDGE_AFTER_S, RemoteContainer, run_step
from hostd.agent.functions.remote_service import ContainerService
from hostd.agent.functions.remote_wire import CLAIM, Claim, Claimed
from hostd.agent.functions.survivors import RESUME_S, read_lease
from hostd.config import RuntimeConfig
from hostd.errors import CancelledError, ConnectionError, ImageBuildError, InvalidError, to_problem
from hostd.ids import AppId, ContainerId, FunctionId, HostId, new_id
from hostd.model import FunctionDefinition, FunctionSpec, HeldInput, MethodSpec, RunnerInput
from hostd.peer import Peers
from hostd.runtime.logs.logread import Lines
from hostd.runtime.logs.logstore import LogStore, log_line
from hostd.runtime.patience import Patience
from tests.fakes.fake_launcher import FakeContainer, FakeLauncher
from tests.unit.peer.hosts_on_loopback import hosts, meet

IMAGE = "im-" + "a" * 26
ID = ContainerId("ct-1")


def function(**fields: Any) -> FunctionDefinition:
    spec = FunctionSpec(name="train", image_id=IMAGE, module="m", qualname="f", **fields)
    return FunctionDefinition(
        id=FunctionId(new_id("fu")), app_id=AppId(new_id("ap")), spec=spec, layers=(IMAGE,)
    )


class Heard:
    """A scheduler that writes down what it is told."""

    def __init__(self) -> None:
        self.outputs: list[tuple[int, list[bytes]]] = []
        self.exits: list[Any] = []
        self.lines: list[str] = []
        self.lines_before_output = 0

    def container_state(self, *_: object) -> None:
        """Not of interest here."""

    container_ready = container_state

    def container_line(self, _id: str, _stream: str, text: bytes, _at_us: int) -> None:
        self.lines.append(text.decode())

    def input_output(self, _id: str, token: int, _status: str, fields: Any, _: object) -> None:
        self.lines_before_output = len(self.lines)
        self.outputs.append((token, list(fields)))

    def container_exited(self, _id: str, error: Any, _summary: str) -> None:
        self.exits.append(error)


async def until(is_true: Callable[[], object]) -> None:
    async with asyncio.timeout(10):
        while not is_true():  # noqa: ASYNC110 - what happens in fakes sets no event
            await asyncio.sleep(0.001)


@dataclass
class Cluster:
    """Two leaders, one after the other, and the host that runs a container."""

    leaders: list[Peers]
    worker: Peers
    launcher: FakeLauncher
    tasks: asyncio.TaskGroup
    leaders_logs: LogStore
    workers_logs: LogStore
    service: ContainerService

    def handle(self, leader: int, what: FunctionDefinition) -> RemoteContainer:
        return RemoteContainer(
            ID, self.worker.host_id, self.leaders[leader], what, self.leaders_logs
        )

    async def launch(self, what: FunctionDefinition) -> tuple[RemoteContainer, Heard]:
        """By the first leader; with one input, which runs."""
        handle, heard = self.handle(0, what), Heard()
        handle.launch([])
        self.tasks.create_task(handle.follow(heard))
        await until(lambda: self.launcher.containers)
        self.container.ready()
        handle.send_input(RunnerInput(5, b"x", "fc-1", "fc-1:0", "", False))
        await until(lambda: self.container.inputs)
        return handle, heard

    @property
    def container(self) -> FakeContainer:
        return self.launcher.containers[0]

    def lose(self, leader: int) -> None:
        """Break the connection; it comes back by itself."""
        connection = self.worker._connections[self.leaders[leader].host_id]
        connection.close(ConnectionError("cut"))


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    launcher: Any = FakeLauncher()
    async with hosts(tmp_path, 3) as (first, second, worker):
        here: Any = SimpleNamespace(term=2, leads=False, follow=lambda *_: None)
        logs = [LogStore(tmp_path / name, bytes_max=2**20) for name in ("leader", "worker")]
        service = ContainerService(Custody(launcher, RuntimeConfig(), tmp_path, logs[1]), here)
        service.offer(worker)
        meet(first, second, worker)
        for leader in (first, second):
            await leader.wait_connected(worker.host_id)
        async with asyncio.TaskGroup() as tasks:
            yield Cluster([first, second], worker, launcher, tasks, *logs, service)
            for each in launcher.live:
                each.exit(None)
            for leader in (first, second):
                leader.know({})
        for each in logs:
            each.close()


async def test_container_goes_on_while_its_host_is_cut_off(cluster: Cluster) -> None:
    handle, heard = await cluster.launch(function())
    sent_s, entry = handle._inputs[5]
    handle._inputs[5] = sent_s - 60, entry  # It is waited for as long as the input has run.
    cluster.lose(0)
    handle.send_input(RunnerInput(6, b"y", "fc-1", "fc-1:1", "", False))
    cluster.container.answer(token=5)
    await until(lambda: heard.outputs and cluster.container.inputs)
    assert heard.outputs == [(5, [b"x"])]
    assert cluster.container.inputs == {6: b"y"}
    assert (cluster.container.kills, heard.exits) == (0, [])


async def test_lines_that_were_on_their_way_arrive_once_and_in_order(cluster: Cluster) -> None:
    handle, heard = await cluster.launch(function())
    sent_s, entry = handle._inputs[5]
    handle._inputs[5] = sent_s - 60, entry
    written = [str(number) for number in range(3_000)]
    for text in written[:10]:
        cluster.container.line(text)
    await until(lambda: len(heard.lines) == 10)
    for text in written[10:500]:
        cluster.container.line(text)
    cluster.lose(0)
    await asyncio.sleep(0)
    for text in written[500:]:
        cluster.container.line(text)
    cluster.container.answer(token=5)
    await until(lambda: heard.outputs)
    assert (heard.lines, heard.lines_before_output) == (written, len(written))


async def test_the_next_leader_gets_the_lines_that_were_not_acknowledged(
    cluster: Cluster, tmp_path: Path
) -> None:
    _, first = await cluster.launch(function())
    first.container_line = lambda *line: cluster.leaders_logs.append(log_line(*line), "ap-1")
    cluster.container.line("stored")
    assert list((tmp_path / "backlog").iterdir())
    await until(lambda: not list((tmp_path / "backlog").iterdir()))
    cluster.container.line("on its way")
    cluster.lose(0)
    claimed = await cluster.leaders[1].request(cluster.worker.host_id, CLAIM, Claim(2), Claimed)
    cluster.container.line("unheard")
    resumed, heard = cluster.handle(1, claimed.containers[0].function), Heard()
    resumed.resume()
    cluster.tasks.create_task(resumed.follow(heard))
    await until(lambda: "unheard" in heard.lines)
    assert heard.lines == ["on its way", "unheard"]


async def test_lines_that_no_leader_has_stored_stay_on_the_host_when_the_container_ends(
    cluster: Cluster, tmp_path: Path
) -> None:
    _, heard = await cluster.launch(function())
    cluster.container.line("dropped by the leader")
    await until(lambda: heard.lines)
    await asyncio.sleep(2 * ACKNOWLEDGE_AFTER_S)
    cluster.container.line("sent to a leader that is cut off")
    cluster.container.exit(None)
    await until(lambda: not list((tmp_path / "backlog").iterdir()))
    kept = await cluster.workers_logs.last_of([ID], Lines(count=10))
    assert [each.text for each in kept] == [
        "dropped by the leader",
        "sent to a leader that is cut off",
    ]


async def test_next_leader_gets_the_container_and_its_answers(cluster: Cluster) -> None:
    _, heard = await cluster.launch(function())
    host_id: HostId = cluster.worker.host_id
    claimed = await cluster.leaders[1].request(host_id, CLAIM, Claim(2), Claimed)
    cluster.container.answer(token=5)
    (left,) = claimed.containers
    assert (left.id, [each.input_id for each in left.inputs]) == (ID, ["fc-1:0"])
    resumed, next_heard = cluster.handle(1, left.function), Heard()
    resumed.resume()
    resumed.send_input(RunnerInput(6, b"y", "fc-1", "fc-1:1", "", False))
    cluster.tasks.create_task(resumed.follow(next_heard))
    await until(lambda: next_heard.outputs and cluster.container.inputs)
    assert next_heard.outputs == [(5, [b"x"])]
    assert cluster.container.sent == [b"x", b"y"]
    await until(lambda: heard.exits)
    assert cluster.container.kills == 0
    with pytest.raises(ConnectionError, match="leads no more"):
        await cluster.leaders[0].request(host_id, CLAIM, Claim(1), Claimed)


async def test_answer_that_was_on_its_way_is_told_again(cluster: Cluster) -> None:
    await cluster.launch(function())
    cluster.container.answer(token=5)
    claimed = await cluster.leaders[1].request(cluster.worker.host_id, CLAIM, Claim(2), Claimed)
    assert [each.token for each in claimed.containers[0].inputs] == [5]


@pytest.mark.parametrize(("error", "input_id"), [(CancelledError, ""), (InvalidError, "fc-1:0")])
async def test_the_next_leader_takes_no_cancellation_for_an_answer(cluster, error, input_id):
    await cluster.launch(function())
    cluster.container.answer("failed", msgspec.json.encode(to_problem(error("no"))), token=5)
    claimed = await cluster.leaders[1].request(cluster.worker.host_id, CLAIM, Claim(2), Claimed)
    assert [each.input_id for each in claimed.containers[0].inputs] == [input_id]


async def test_a_stream_ends_with_its_leader_and_its_container_stays(cluster: Cluster) -> None:
    _, heard = await cluster.launch(function(is_generator=True))
    cluster.lose(0)
    await until(lambda: heard.exits)
    claimed = await cluster.leaders[1].request(cluster.worker.host_id, CLAIM, Claim(2), Claimed)
    assert ([each.id for each in claimed.containers], cluster.container.kills) == ([ID], 0)


async def test_a_stream_never_goes_on_after_a_gap(cluster: Cluster) -> None:
    methods = [MethodSpec(name="tokens", is_generator=True)]
    handle, heard = await cluster.launch(function(is_class=True, inputs_max=2, methods=methods))
    an_hour_ago_us = round((asyncio.get_running_loop().time() - 3600) * 1e6)
    handle.inherit([HeldInput(4, "fc-0:0", an_hour_ago_us)])  # Worth the wait; its host lost it.
    handle.send_input(RunnerInput(6, b"y", "fc-2", "fc-2:0", "tokens"))
    await until(lambda: 6 in cluster.container.inputs)
    cluster.lose(0)
    await until(lambda: cluster.container.cancelled == [6])
    cluster.container.answer("yield", b"late", token=6)
    cluster.container.answer("end", token=6)
    cluster.container.answer(token=5)
    await until(lambda: len(heard.outputs) == 3)
    assert heard.outputs == [(4, [LOST]), (6, [LOST]), (5, [b"x"])]


def alone(tmp_path: Path, what: FunctionDefinition) -> tuple[Custody, FakeContainer, Heard]:
    """A container of the leader's own host with an input, which ``FakeContainer`` says is old."""
    launcher: Any = FakeLauncher()
    custody, heard = Custody(launcher, RuntimeConfig(), tmp_path), Heard()
    custody.claim()
    (tmp_path / "ct" / ID / "io").mkdir(parents=True)
    custody.launch(ID, what, heard)
    launcher.last.advance("starting")
    launcher.last.ready()
    launcher.last.send_input(RunnerInput(5, b"x", "fc-1", "fc-1:0"))
    return custody, launcher.last, heard


@pytest.mark.parametrize("has_leader", [False, True])
async def test_a_survivor_is_kept_for_its_patience_unless_a_leader_does_not_want_it(
    tmp_path: Path, has_leader: bool
) -> None:
    custody, container, heard = alone(tmp_path, function())
    custody.leave(ID, heard)
    now_s = time.monotonic()
    if not has_leader:
        custody.lose_leader()
    kept_s = RESUME_S + (0 if has_leader else Patience.of(RuntimeConfig()).wait_s(now_s))
    custody.reconcile(now_s + kept_s - 5)
    assert container.kills == 0
    custody.reconcile(now_s + kept_s + 5)
    assert container.kills == 1


async def test_a_lease_is_renewed_only_while_a_leader_follows(tmp_path: Path) -> None:
    custody, _, heard = alone(tmp_path, function(nonpreemptible=True, single_use=True))
    assert read_lease(tmp_path / "ct" / ID) is not None, "before its runner starts"
    custody.reconcile(3_600)
    assert read_lease(tmp_path / "ct" / ID) == 3_600 + RuntimeConfig().patience_max_s
    custody.leave(ID, heard)
    custody.reconcile(3_700)
    assert read_lease(tmp_path / "ct" / ID) == 3_600 + RuntimeConfig().patience_max_s


async def test_a_long_input_s_answer_is_kept_for_the_next_leader(tmp_path: Path) -> None:
    custody, container, heard = alone(tmp_path, function())
    custody.reconcile(time.monotonic())
    container.answer()
    custody.leave(ID, heard)
    custody.resume(ID, next_heard := Heard())
    await until(lambda: next_heard.outputs)
    assert heard.outputs == next_heard.outputs == [(5, [b"x"])]


@pytest.mark.parametrize(("stops", "error"), [(True, ConnectionError), (False, ImageBuildError)])
async def test_a_build_step_that_its_stopping_host_kills_has_lost_its_host(cluster, stops, error):
    """The leader repeats a step only after a ConnectionError."""

    async def killed(_order, _output):
        if stops:
            cluster.service.close()
        raise ImageBuildError("RUN make killed by SIGKILL")

    cluster.service.run_step = killed
    with pytest.raises(error):
        await run_step(cluster.leaders[0], cluster.worker.host_id, b"", None)
