"""A long tail of a log is read in pages of bounded size, and is the same as if read at once."""

import random

import msgspec
import pytest

from hostd.model import LogLine
from hostd.runtime.logs import long_tails
from hostd.runtime.logs.logread import Lines, Part, last_lines, weight_of
from hostd.runtime.logs.logstore import LogStore
from hostd.runtime.logs.long_tails import first_page, tail_pages

PAGE_LINES, PAGE_BYTES, LINE_CHARS_MAX = 50, 20_000, 3_000


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(long_tails, "PAGE_LINES_MAX", PAGE_LINES)
    monkeypatch.setattr(long_tails, "PAGE_BYTES_MAX", PAGE_BYTES)
    monkeypatch.setattr(long_tails, "SPOOLED_BYTES_MAX", 1_000)


def random_log(chance, container, steps_us):
    lines, at_us = [], 1
    for number in range(chance.randrange(400)):
        at_us += chance.choice(steps_us)
        text = f"{number} " + "x" * chance.choice([0, 0, 0, chance.randrange(LINE_CHARS_MAX)])
        lines.append(LogLine(at_us=at_us, container_id=container, stream="stdout", text=text))
    return lines


def write_logs(directory, seed, steps_us):
    chance, parts = random.Random(seed), []
    for container in ("ct-a", "ct-b", "ct-c"):
        lines = random_log(chance, container, steps_us)
        size = (directory / container).write_bytes(msgspec.json.Encoder().encode_lines(lines))
        parts.append(Part(directory / container, size))
    return parts


async def pages_of(parts, wanted, directory):
    async def read(asked):
        return last_lines(parts, asked)

    newest = await read(first_page(wanted))
    return [page async for page in tail_pages(wanted, newest, read, lambda: directory)]


@pytest.mark.parametrize("steps_us", [(1, 2, 9), (0, 0, 1), (0,)], ids=["rising", "ties", "equal"])
@pytest.mark.parametrize(
    "wanted",
    [Lines(count=n) for n in (0, 50, 51, 333, 10**6)]
    + [Lines(count=300, text="xx"), Lines(count=10**6, since_us=20, until_us=900)],
)
async def test_the_pages_together_are_the_tail(tmp_path, steps_us, wanted):
    for seed in range(5):
        parts = write_logs(tmp_path, seed, steps_us)

        pages = await pages_of(parts, wanted, tmp_path)

        assert [line for page in pages for line in page] == last_lines(parts, wanted)


async def test_no_page_exceeds_the_limit_by_more_than_one_line(tmp_path):
    pages = await pages_of(write_logs(tmp_path, 0, (1, 2, 9)), Lines(count=10**6), tmp_path)

    assert len(pages) > 5
    assert max(sum(map(weight_of, page[1:])) for page in pages) < PAGE_BYTES


async def test_a_long_log_of_functions_has_the_lines_of_former_leaders_too(tmp_path):
    lines = [
        LogLine(at_us=number, container_id="ct-1", stream="stdout", text=str(number))
        for number in range(1, 501)
    ]
    store = LogStore(tmp_path, bytes_max=2**20)
    store.begin("ct-1", "ap-1")
    for line in lines[200:]:
        store.append(line, "ap-1")

    async def ask_elsewhere(asked):
        return [[e for e in lines[:200] if e.at_us <= (asked.until_us or 999)][-asked.count :]]

    found = [line async for line in store.read("ct-1", tail=450, ask_elsewhere=ask_elsewhere)]
    store.close()

    assert found == lines[50:]
