"""The log of a run gives a reader only the lines of the calls that they may see."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from hostd.control.work.run_logs import RunLogs
from hostd.model import CallInfo, LogLine
from hostd.runtime.logs.call_tree import CallTree

HOUR_US = 3_600 * 1_000_000


@pytest.mark.parametrize(("is_operator", "texts"), [(False, ["mine"]), (True, ["earlier", "mine"])])
async def test_reusing_the_id_of_an_earlier_call_gives_no_right_to_its_lines(is_operator, texts):
    names = {"app_id": "ap-1", "function_id": "fu-1", "function": "f"}
    root = CallInfo(id="fc-1", kind="unary", state="succeeded", created_at_us=2 * HOUR_US, **names)
    run = SimpleNamespace(root=root, calls=lambda: [root], interrupted=[], is_truncated=False)
    logs = RunLogs(
        SimpleNamespace(run_of=lambda *_, **__: asyncio.sleep(0, run)),
        SimpleNamespace(watch_calls=lambda: nullcontext(CallTree())),
    )

    async def lines_of(_tree):
        for at_us, text in ((HOUR_US, "earlier"), (2 * HOUR_US, "mine")):
            yield LogLine(
                at_us=at_us, container_id="ct-1", stream="stdout", text=text, call_id="fc-1"
            )

    def may_see(call):
        return is_operator or call is not None

    lines = logs.read(root, lines_of, may_see=may_see, has_notes=False)
    assert [each.text async for each in lines] == texts
