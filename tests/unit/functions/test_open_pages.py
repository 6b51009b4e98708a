"""A page that is open in a browser keeps its container after a deployment, for a bounded time."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

import pytest

from hostd.functions.calls import PageRole
from hostd.functions.open_pages import KEPT_MAX_US, PAGE_IDLE_US
from hostd.ids import AppId, CallId, new_id
from hostd.model import WebSpec
from tests.fakes.cluster_of_one import ClusterOfOne
from tests.fakes.fake_launcher import FakeContainer


@dataclass
class Board:
    """A dashboard, in whose first container the browser "ada" has opened a page."""

    one: ClusterOfOne

    def open(self, **fields: Any) -> Board:
        fields = {"inputs_max": 8, "timeout_s": 300, **fields}
        self.function = self.one.function(web=WebSpec(kind="server"), **fields)
        self.first = self.one.container(self.function)
        self.answerer("ada", "opening")
        return self

    def request(self, browser: str, role: PageRole) -> CallId:
        call, scheduler = CallId(new_id("fc")), self.one.scheduler
        scheduler.open_call(call, self.function, "unary", self.one.sink, session=browser, page=role)
        scheduler.add_inputs(call, [call.encode()], last=True)
        self.one.advance(0.1)
        return call

    def holder(self, call: CallId) -> FakeContainer | None:
        """Return the container in which a request is still open."""
        running = self.one.scheduler._engine.answers.calls.get(call)
        found = (e for e in self.one.launcher.live if running and e.id == running.container_id)
        return next(found, None)

    def answerer(self, browser: str, role: PageRole) -> FakeContainer:
        container = self.holder(self.request(browser, role))
        assert container is not None
        container.answer(token=max(container.held))
        return container

    def deploy(self, *, recreate: bool = False) -> FakeContainer:
        scheduler = self.one.scheduler
        new = [replace(scheduler.definition(self.function))]
        scheduler.replace_app(AppId(self.one.app_id), new, recreate=recreate, reason="deployed")
        self.one.advance(0.1)
        if not recreate:
            self.one.launcher.last.ready()
            self.one.advance(0.1)
        return self.one.launcher.last


async def test_an_open_page_keeps_its_container_while_others_get_the_new_version(
    one: ClusterOfOne,
) -> None:
    board = Board(one).open()
    socket = board.request("ada", "socket")
    second = board.deploy()
    assert board.holder(socket) is board.first
    assert board.answerer("ada", "part") is board.first
    assert board.answerer("bo", "opening") is second
    assert board.answerer("bo", "part") is second
    assert board.answerer("", "") is second


async def test_a_page_keeps_its_container_through_a_further_deployment(one: ClusterOfOne) -> None:
    board = Board(one).open()
    second = board.deploy()
    board.answerer("bo", "opening")
    third = board.deploy()
    homes = [board.answerer(browser, "part") for browser in ("ada", "bo", "cy")]
    assert homes == [board.first, second, third]


async def test_a_reload_moves_all_tabs_of_that_browser_and_of_no_other(one: ClusterOfOne) -> None:
    board = Board(one).open()
    own, other = board.request("ada", "socket"), board.request("bo", "socket")
    second = board.deploy()
    assert board.answerer("ada", "opening") is second
    assert board.answerer("ada", "part") is second
    assert (board.holder(own), board.holder(other)) == (None, board.first)


async def test_the_old_container_ends_once_it_has_been_idle(one: ClusterOfOne) -> None:
    board = Board(one).open(scaledown_window_s=55)
    board.deploy()
    one.advance(50)
    assert board.answerer("ada", "part") is board.first
    one.advance(50)
    assert not board.first.is_told_to_end
    one.advance(12)
    assert board.first.is_told_to_end


async def test_the_old_container_ends_when_its_last_browser_has_reloaded(one: ClusterOfOne) -> None:
    board = Board(one).open()
    board.deploy()
    board.answerer("ada", "opening")
    one.advance(2)
    assert board.first.is_told_to_end


async def test_a_silent_page_keeps_its_container_through_a_pause(one: ClusterOfOne) -> None:
    board = Board(one).open()
    one.advance(PAGE_IDLE_US / 1e6 - 5)
    assert not board.first.is_told_to_end
    one.advance(10)
    assert board.first.is_told_to_end


async def test_at_the_bound_the_page_reconnects_and_its_upload_finishes(one: ClusterOfOne) -> None:
    board = Board(one).open()
    socket = board.request("ada", "socket")
    board.deploy()
    one.advance(KEPT_MAX_US / 1e6 - 5)
    upload = board.request("ada", "part")
    assert board.holder(socket) is board.first
    one.advance(6)
    assert (board.holder(socket), board.holder(upload)) == (None, board.first)
    assert board.holder(board.request("ada", "socket")) is not board.first


async def test_without_room_for_both_versions_the_page_reconnects_at_once(
    one: ClusterOfOne,
) -> None:
    board = Board(one).open(max_containers=1)
    socket = board.request("ada", "socket")
    second = board.deploy()
    assert board.holder(socket) is None
    assert board.answerer("ada", "part") is second


async def test_a_changed_secret_ends_a_kept_container(one: ClusterOfOne) -> None:
    one.scheduler.note_secrets({"st-1": "old"})
    board = Board(one).open(secrets=["st-1"])
    board.deploy()
    assert not board.first.is_told_to_end
    one.scheduler.note_secrets({"st-1": "new"})
    one.advance(2)
    assert board.first.is_told_to_end


async def test_recreating_ends_a_kept_container_too(one: ClusterOfOne) -> None:
    board = Board(one).open()
    board.deploy()
    board.deploy(recreate=True)
    assert board.first.is_told_to_end


@pytest.mark.parametrize(("role", "lasts"), [("socket", True), ("stream", True), ("part", False)])
async def test_the_timeout_spares_the_lasting_requests_of_a_page(
    one: ClusterOfOne, role: PageRole, lasts: bool
) -> None:
    board = Board(one).open()
    request = board.request("ada", role)
    one.advance(1_000)
    assert (board.holder(request) is not None) == lasts


async def test_a_stream_does_not_hold_a_replaced_container_for_ever(one: ClusterOfOne) -> None:
    board = Board(one).open(max_containers=1)
    stream = board.request("ada", "stream")
    board.deploy()
    one.advance(302)
    assert board.holder(stream) is None
