"""The error of a timeout has the stack that the container printed shortly before."""

from __future__ import annotations

from tests.fakes.cluster_of_one import ClusterOfOne

DUMP = [
    "Thread 0x00007f01 (most recent call first):",
    '  File "/usr/lib/python3.11/threading.py", line 320 in wait',
    "",
    "Current thread 0x00007f02 (most recent call first):",
    '  File "/root/train.py", line 5 in load',
    '  File "/root/train.py", line 9 in step',
    '  File "/run/hostd/lib/hostd/runner/serve.py", line 250 in run',
]


async def test_the_stack_goes_into_the_error_and_not_into_the_log(one: ClusterOfOne) -> None:
    function = one.function(timeout_s=10.0)
    container = one.container(function)
    container.stacks = DUMP
    call = one.call(function, b"x", kind="unary")
    one.advance(9.5)
    container.line("still here", "stderr")
    one.advance(0.6)
    detail = one.scheduler._engine.answers.recent[call].error["detail"]
    assert detail.splitlines()[2:] == [
        '  File "/root/train.py", line 9, in step',
        '  File "/root/train.py", line 5, in load',
    ]
    assert [line.text for _, line in one.logs.lines if line.stream == "stderr"] == ["still here"]


async def test_an_input_does_not_get_the_stack_of_an_earlier_one(one: ClusterOfOne) -> None:
    function = one.function(timeout_s=10.0)
    container = one.container(function)
    container.stacks = DUMP
    one.call(function, b"just in time", kind="unary")
    one.advance(9.5)
    container.answer()
    container.stacks = []
    call = one.call(function, b"late", kind="unary")
    one.advance(10.1)
    assert "File" not in one.scheduler._engine.answers.recent[call].error["detail"]
