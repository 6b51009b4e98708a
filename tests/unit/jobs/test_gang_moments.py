"""When the ranks of a gang are paused, and which passes count as a moment."""

import asyncio
import contextlib
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from hostd.errors import ConflictError, ConnectionError
from hostd.jobs.gangs import moments
from hostd.model.gangs import Gang, Member

GANG = Gang("cu-1", tuple(Member(f"ct-{n}", f"ho-{n}", "") for n in range(2)))


class FakeRank:
    """It is both a container and its saves. It writes a new layer before each reading."""

    def __init__(self):
        self.events, self.is_writing, self.is_away = [], True, False
        self.copying, self.freezing = (lambda: asyncio.sleep(0) for _ in range(2))
        self.saver = SimpleNamespace(latest="im-0", reader=SimpleNamespace(changing=()))
        self.layer, self.rest_s, self.turn = self, 1.0, contextlib.nullcontext
        self.answer = moments.RankSaves(self, self).answer

    @contextlib.asynccontextmanager
    async def frozen(self):
        await self.freezing()
        self.events.append("frozen")
        try:
            yield
        finally:
            self.events.append("thawed")

    async def save(self, *, is_awaited, on_read):
        self.saver.latest += "+" * self.is_writing
        await self.copying()
        on_read()
        return ""


@pytest.fixture
def gang(monkeypatch):
    monkeypatch.setattr(moments, "PAUSE_S", 60)
    ranks = [FakeRank(), FakeRank()]

    async def ask(member, request, timeout_s):
        rank = ranks[GANG.rank_of(member.container_id)]
        if rank.is_away and request.action != "save":
            raise ConnectionError("its host cannot be reached")
        return await rank.answer(request)

    store = AsyncMock()
    rows = [SimpleNamespace(rank=number, ended_at_us=0) for number in range(2)]
    store.jobs.attempts_among.return_value = rows

    def save():
        requests = SimpleNamespace(ask=ask)
        saves = moments.GangSaves(store, requests, rows[0], GANG, print, AsyncMock())
        return saves._save(takes_any=False)

    return SimpleNamespace(ranks=ranks, save=save, propose=store.propose)


async def test_ranks_that_write_nothing_meanwhile_are_not_paused(gang):
    for each in gang.ranks:
        each.is_writing = False
    await gang.save()
    assert gang.propose.call_args.args[0].layers == (("ct-0", "im-0"), ("ct-1", "im-0"))
    assert gang.ranks[0].events == []


async def test_no_rank_goes_on_before_the_slowest_is_frozen(gang):
    first, second = gang.ranks
    second.events, second.freezing = first.events, lambda: asyncio.sleep(0.05)
    await gang.save()
    assert first.events == ["frozen", "frozen", "thawed", "thawed"]
    assert gang.propose.call_args.args[0].layers[0] == ("ct-0", first.saver.latest)


async def test_a_rank_that_copies_for_too_long_is_thawed_and_gives_no_moment(gang, monkeypatch):
    monkeypatch.setattr(moments, "PAUSE_S", 0.05)
    slow = gang.ranks[1]

    async def copy_until_thawed():
        while slow.events == ["frozen"]:  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    slow.copying = copy_until_thawed
    with pytest.raises(ConflictError):
        await gang.save()
    assert slow.events == ["frozen", "thawed"]
    gang.propose.assert_not_called()


async def test_a_half_rewritten_file_gives_no_moment(gang):
    gang.ranks[1].saver.reader.changing = [b"/job/shard"]
    with pytest.raises(ConflictError, match="rewriting"):
        await gang.save()
    gang.propose.assert_not_called()


async def test_a_lost_host_leaves_no_other_rank_frozen(gang):
    gang.ranks[1].is_away = True
    with pytest.raises(ConflictError, match="rank 1"):
        await gang.save()
    assert gang.ranks[0].events == ["frozen", "thawed"]
    gang.propose.assert_not_called()


async def test_a_rank_that_cannot_be_frozen_gives_no_moment(gang):
    gang.ranks[1].freezing = AsyncMock(side_effect=ConflictError("it does not stand still"))
    with pytest.raises(ConflictError):
        await gang.save()
    gang.propose.assert_not_called()
