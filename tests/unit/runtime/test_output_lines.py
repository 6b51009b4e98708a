"""Output: lines, their limits, the budget of a container."""

from __future__ import annotations

import asyncio
import os

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hostd.clock import SystemClock
from hostd.runtime.logs.lines import LINE_BYTES_MAX, Budget, LineSplitter
from hostd.runtime.logs.output import ContainerOutput
from hostd.runtime.logs.pacing import CHARGED_FROM_S, STEP_LINES, Pace


class Sink:
    def __init__(self):
        self.lines = []

    def line(self, stream, text, at_us):
        self.lines.append((stream, text))


@given(st.lists(st.binary(max_size=20).map(lambda b: b.replace(b"x", b"\n")), max_size=30))
def test_lines_do_not_depend_on_how_bytes_arrive(pieces):
    splitter = LineSplitter()
    lines = [line for piece in pieces for line in splitter.feed(piece)] + splitter.flush()
    whole = b"".join(pieces).split(b"\n")

    assert lines == (whole[:-1] if whole[-1] == b"" else whole)


@given(st.integers(0, 4 * LINE_BYTES_MAX), st.integers(5_000, 2 * LINE_BYTES_MAX), st.booleans())
def test_no_line_is_longer_than_the_limit_and_no_byte_is_lost(size, step, ends):
    data = b"a" * size + (b"\n" if ends else b"")
    splitter = LineSplitter()
    lines = [line for n in range(0, len(data), step) for line in splitter.feed(data[n : n + step])]
    lines += splitter.flush()

    assert b"".join(lines) == b"a" * size
    assert all(len(line) <= LINE_BYTES_MAX for line in lines)


async def test_beyond_its_limit_the_budget_hands_on_the_latest_lines_after_a_note():
    sink = Sink()
    budget = Budget(sink, 40)
    for number in range(100, 200):
        budget.line("stdout", b"%d" % number, number)
    assert [text for _, text in sink.lines] == [b"%d" % n for n in range(100, 110)]

    budget.release()
    budget.release()

    note = ("system", b"352 bytes of output were dropped after 40")
    assert sink.lines[10:] == [note, ("stdout", b"198"), ("stdout", b"199")]


async def _until(sink, count):
    async with asyncio.timeout(10):
        while len(sink.lines) < count:  # noqa: ASYNC110 - the sink has no event
            await asyncio.sleep(0.005)


async def test_a_container_that_runs_beyond_its_limit_is_still_seen(monkeypatch):
    monkeypatch.setattr("hostd.runtime.logs.lines.END_EVERY_S", 0.01)
    sink = Sink()
    budget = Budget(sink, 40)
    for text in (b"x" * 39, b"epoch 9"):
        budget.line("stdout", text, 1)
    await _until(sink, 2)

    assert sink.lines[1:] == [("stdout", b"epoch 9")]


@pytest.mark.parametrize("form", [b"\rstep %d", b"step %d\r"])
async def test_a_bar_is_seen_in_its_latest_state_before_its_line_ends(monkeypatch, form):
    monkeypatch.setattr("hostd.runtime.logs.output.REDRAW_S", 0.01)
    sink = Sink()
    output = ContainerOutput(sink, clock=SystemClock(), bytes_max=1000)
    copy = os.dup(output.write_fds[0])
    output.begin()
    os.write(copy, form % 1 + form % 2)
    await _until(sink, 1)
    os.write(copy, form % 3)
    await _until(sink, 2)
    os.write(copy, b"\ndone\r\n")
    os.close(copy)
    await asyncio.wait_for(output.ended, 5)

    assert [text for _, text in sink.lines] == [b"step 2", b"step 3", b"done\r"]


async def test_output_ends_when_every_writer_has_gone():
    sink = Sink()
    output = ContainerOutput(sink, clock=SystemClock(), bytes_max=1000)
    copies = [os.dup(fd) for fd in output.write_fds]
    output.begin()
    os.write(copies[0], b"one\ntwo")
    os.write(copies[1], b"err\n")
    for fd in copies:
        os.close(fd)
    await asyncio.wait_for(output.ended, 5)

    assert sorted(sink.lines) == [("stderr", b"err"), ("stdout", b"one"), ("stdout", b"two")]


async def test_closing_reads_what_is_there_and_does_not_wait_for_writers():
    sink = Sink()
    output = ContainerOutput(sink, clock=SystemClock(), bytes_max=1000)
    escaped = os.dup(output.write_fds[0])
    output.begin()
    os.write(escaped, b"last words")
    output.close()

    assert output.ended.done()
    assert sink.lines == [("stdout", b"last words")]
    os.close(escaped)


async def test_dropped_output_is_told_once():
    sink = Sink()
    output = ContainerOutput(sink, clock=SystemClock(), bytes_max=4)
    copy = os.dup(output.write_fds[0])
    output.begin()
    os.write(copy, b"abc\ndefg\nh\n")
    os.close(copy)
    await asyncio.wait_for(output.ended, 5)

    assert sink.lines == [("stdout", b"abc"), ("system", b"7 bytes of output were dropped after 4")]


def flooded(sink, stdout, stderr=b""):
    """Return the output of a container that has written this and ended."""
    output = ContainerOutput(sink, clock=SystemClock(), bytes_max=2**30)
    os.write(output.write_fds[0], stdout)
    os.write(output.write_fds[1], stderr)
    output.begin()
    return output


async def test_a_flood_is_handed_on_in_small_steps_and_before_the_error_that_follows_it():
    sink, most = Sink(), 0
    output = flooded(sink, b"\n" * 60_000, b"error\n")
    async with asyncio.timeout(60):
        while not output.ended.done():
            before = len(sink.lines)
            await asyncio.sleep(0)
            most = max(most, len(sink.lines) - before)
    assert most <= 3 * STEP_LINES
    assert sink.lines == [("stdout", b"")] * 60_000 + [("stderr", b"error")]


@pytest.mark.parametrize(("count", "is_at_once"), [(0, True), (3, True), (20_000, False)])
async def test_an_answer_follows_its_lines_and_waits_only_behind_a_flood(count, is_at_once):
    sink, seen = Sink(), []
    output = ContainerOutput(sink, clock=SystemClock(), bytes_max=2**30)
    with open(os.dup(output.write_fds[0]), "wb", buffering=0) as stdout:  # noqa: ASYNC230
        output.begin()
        stdout.write(b"x\n" * count + b"no newline")
        output.when_drained(lambda: seen.append(len(sink.lines)))
        stdout.write(b"the next call\nhas begun\n")
    assert bool(seen) == is_at_once
    await asyncio.wait_for(output.ended, 60)
    assert seen == [count + 1]


async def test_a_full_sink_stops_only_its_own_container():
    full, other = Sink(), Sink()
    full.is_full = lambda: True
    stopped = flooded(full, b"waits\n")
    await asyncio.wait_for(flooded(other, b"passes\n").ended, 60)
    assert (full.lines, other.lines) == ([], [("stdout", b"passes")])
    stopped.finish()
    await asyncio.wait_for(stopped.ended, 60)
    assert full.lines == [("stdout", b"waits")]


async def test_slow_output_beyond_the_limit_is_not_held(monkeypatch):
    monkeypatch.setattr("hostd.runtime.logs.lines.END_EVERY_S", 0)
    sink = Sink()
    budget = Budget(sink, 40)
    for _ in range(100):
        budget.line("stdout", b"epoch", 1)
    assert len(sink.lines) == 100


def test_a_flood_gives_way_also_when_it_has_used_less_than_its_share(monkeypatch):
    monkeypatch.setattr(Pace, "_free_at_s", 0.0)
    assert Pace().rest_after(CHARGED_FROM_S) > 0


async def test_many_floods_take_turns():
    sink, most = Sink(), 0
    outputs = [flooded(sink, b"\n" * 10 * STEP_LINES) for _ in range(20)]
    async with asyncio.timeout(60):
        await _until(sink, 20 * STEP_LINES)  # A first step does not wait for its turn.
        while not all(each.ended.done() for each in outputs):
            before = len(sink.lines)
            await asyncio.sleep(0)
            most = max(most, len(sink.lines) - before)
    assert most <= STEP_LINES
    assert len(sink.lines) == 200 * STEP_LINES
