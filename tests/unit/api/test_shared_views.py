"""Pages share a view only if it is new enough for them, and meant for people like them."""

import asyncio
import itertools

import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from hostd.api import shared_views
from hostd.api.routes.live import Notices
from hostd.api.shared_views import NOTICED, VIEWS, notice_time_us, shared_view
from hostd.errors import InvalidError


@pytest.fixture
def ask(monkeypatch):
    """Return a function that requests a view, whose value is the number of its computation."""
    monkeypatch.setattr(shared_views, "KEPT_S", 3_600)
    app, numbers = web.Application(), itertools.count(1)
    app[VIEWS] = {}

    async def count():
        await asyncio.sleep(0)
        return next(numbers)

    def request(noticed, *audience, path="/gpus", compute=count):
        headers = {} if noticed is None else {NOTICED: str(noticed)}
        return shared_view(make_mocked_request("GET", path, headers, app=app), compute, *audience)

    return request


async def test_ten_pages_cause_one_computation_for_each_notice(ask):
    for expected in (1, 2):
        noticed = notice_time_us()
        assert await asyncio.gather(*(ask(noticed) for _ in range(10))) == [expected] * 10


async def test_other_people_queries_and_clients_get_their_own_views(ask):
    requests = ask(0, "ada"), ask(0, "bob"), ask(0, "ada", path="/gpus?a=1"), ask(None, "ada")
    assert [await each for each in requests] == [1, 2, 3, 4]
    with pytest.raises(InvalidError, match=NOTICED):
        await ask("soon")


async def test_a_page_that_is_closed_during_the_computation_holds_up_no_other(ask):
    async with asyncio.TaskGroup() as tasks:
        closed = tasks.create_task(ask(0, compute=asyncio.Event().wait))
        other = tasks.create_task(ask(0))
        await asyncio.sleep(0)
        closed.cancel()
    assert other.result() == 1


@pytest.mark.parametrize(("pages", "expected"), [(1, 16), (4, 4), (10, 2), (100, 2)])
def test_many_pages_hear_of_constant_changes_less_often(pages, expected):
    notices = Notices({"state": itertools.count().__next__})
    notices.follow(["state"])
    assert sum(len(notices.due(tick, pages)) for tick in range(16)) == expected


def test_a_single_change_is_told_at_once_and_a_delayed_one_is_not_lost():
    versions = [1]
    notices = Notices({"state": lambda: versions[-1]})
    notices.follow(["state"])
    told = []
    for tick in range(32):
        if tick in (11, 12):
            versions.append(tick)
        told += [tick] * len(notices.due(tick, 10))
    assert told == [0, 11, 16]
