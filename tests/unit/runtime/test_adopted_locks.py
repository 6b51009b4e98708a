"""A daemon can be killed between taking a lock's row and bringing in the last holder's files."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from hostd.runtime.volumes.locks.lab_locks import LockAnswer, LockQuestion
from hostd.runtime.volumes.locks.mount_locks import MountLocks
from hostd.runtime.volumes.locks.trap_program import Call

pytestmark = pytest.mark.anyio


async def test_an_adopted_holder_that_has_answered_a_reader_still_catches_up(tmp_path):
    volume = Mock(commit_for_lock=AsyncMock(return_value=7), catch_up_for_lock=AsyncMock())
    trap = Mock(files={"v": {b"/db"}}, close_gate=AsyncMock(return_value=""))
    obtain = AsyncMock(return_value=LockAnswer(state="free", version=7, turn=5))
    locks = MountLocks("v", volume, trap, obtain)
    locks.add_overlay(Mock(root=SimpleNamespace(path=tmp_path), committed=SimpleNamespace(seen=6)))
    question = LockQuestion(
        volume_id="vo", path=b"/db", holder="ct-1", turn=4, asker="ct-2", takes_row=False
    )
    for _ in range(2):
        assert await locks.give_way(question) == LockAnswer(state="free", version=7)

    call = Call("", 1, 1, 3, "v", "/db", "exclusive", True, True, False, [], 0.0, 0.0)
    await locks.decide(call)

    volume.catch_up_for_lock.assert_awaited_once_with(7)
    trap.answer.assert_called_once_with(call, "go", "exclusive")
