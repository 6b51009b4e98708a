"""What one declaration of a route yields: its description, its arguments and its answer."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Annotated

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from hostd.api.problems import answer_problems
from hostd.api.route import BODY_CHECK, Endpoint, route
from hostd.api.server import ROUTES
from hostd.model import Done, RenameRequest

Count = Annotated[int, lambda request: int(request.query["n"])]


class Counter:
    step = 7


@pytest.fixture
def declared(monkeypatch):
    monkeypatch.setattr("hostd.api.route.DECLARED", found := [])

    @route("POST /a/{id}/b/{key}", public=True, status=201)
    async def one(counter: Counter, first: str, second: str, wanted: RenameRequest) -> Done:
        """Count the letters.

        This line is no part of the summary.
        """
        assert (first, second) == ("x", "yy")
        return Done(count=counter.step + len(wanted.name))

    @route("GET /a", public=False, prefix="")
    async def many(count: Count) -> list[Done]:
        """List the counts."""
        return [Done(count=count)]

    return found


def test_summary_and_records_come_from_the_handler(declared):
    assert [(e.path, e.summary, e.request, e.reply, e.many) for e in declared] == [
        ("/api/v1/a/{id}/b/{key}", "Count the letters", RenameRequest, Done, False),
        ("/a", "List the counts", None, Done, True),
    ]


async def test_a_handler_gets_its_parts_the_path_and_the_body(declared):
    app = web.Application()
    app[BODY_CHECK] = lambda *_: asyncio.sleep(0)
    for each in declared:
        app.router.add_route(each.method, each.path, Endpoint(each, {Counter: Counter()}).handle)
    async with TestClient(TestServer(app)) as client:
        made = await client.post("/api/v1/a/x/b/yy", json={"name": "abc"})
        assert (made.status, (await made.json())["count"]) == (201, 10)
        listed = await (await client.get("/a?n=3")).json()
        assert ([each["count"] for each in listed["items"]], listed["next_cursor"]) == ([3], None)


def test_a_missing_part_is_found_before_any_request(declared):
    with pytest.raises(KeyError, match="Counter"):
        Endpoint(declared[0], {})


def test_no_operation_is_declared_twice():
    assert len({(each.method, each.path) for each in ROUTES}) == len(ROUTES)
    assert len({each.handler.__name__ for each in ROUTES}) == len(ROUTES)


async def test_another_host_answers_before_the_body_is_decoded(declared):
    async def elsewhere(counter: Counter, request: web.Request) -> web.StreamResponse | None:
        return web.Response(text=str(counter.step)) if "far" in request.query else None

    far = replace(declared[0], on_host=elsewhere)
    app = web.Application(middlewares=[answer_problems])
    app[BODY_CHECK] = lambda *_: asyncio.sleep(0)
    app.router.add_route(far.method, far.path, Endpoint(far, {Counter: Counter()}).handle)
    async with TestClient(TestServer(app)) as client:
        assert await (await client.post("/api/v1/a/x/b/yy?far", data="no JSON")).text() == "7"
        assert (await client.post("/api/v1/a/x/b/yy", data="no JSON")).status == 422
