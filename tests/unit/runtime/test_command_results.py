"""The results of a container's commands: which stay, which are freed, and what a restart keeps."""

import os
from types import SimpleNamespace

import pytest

from hostd.agent.entry import commands, ended, overflow
from hostd.agent.entry.journal import Command, Journal, memory_file
from hostd.agent.entry.results import Result, ResultFile
from hostd.agent.entry.sent_input import SentInput
from hostd.errors import ConflictError, NotFoundError, OutputLostError
from hostd.model import ProcessRequest
from hostd.runtime.rules.timeouts import with_relatives
from tests.support.held_files import HeldFiles

pytestmark = pytest.mark.anyio

CONTAINER = SimpleNamespace(kill_command=print, forget_command=str)


async def nothing_to_commit():
    return ""


@pytest.fixture
def shim():
    made = HeldFiles()
    private = memory_file(b"")
    made.hold("sb-1", [private])
    os.close(private)
    yield made
    made.drop("sb-1")


def leave_ended(shim, outputs):
    """Leave the journals of ended commands, as the daemons of all releases do."""
    for number, output in enumerate(outputs):
        journal = Journal.new(Command(id=f"pr-{number}", args=["true"], deadline_s=None))
        journal.write(0, output)
        shim.hold(f"sb-1/pr-{number}", [journal.fd])
        journal.close(number % 256)


async def next_daemon(shim, tmp_path):
    shim.restart()
    space = overflow.OverflowSpace(tmp_path, int, shim)
    table = commands.Commands(SimpleNamespace(id="sb-1", kind="sandbox"), shim, space)
    table.adopt(CONTAINER, "")
    for each in table.unfinished():
        await table.live(CONTAINER, each, nothing_to_commit, is_main=False)
    return table


async def output_of(spool):
    return b"".join([piece async for piece in spool.read()])


async def read_whole(command):
    status = command.read_info().returncode
    return status, await output_of(command.stdout), await output_of(command.stderr)


async def test_unread_results_outlast_restarts_without_a_descriptor_each(shim, tmp_path):
    outputs = [b"%d" % number for number in range(600)] + [os.urandom(1 << 20)]
    leave_ended(shim, outputs)
    await next_daemon(shim, tmp_path)
    assert sorted(shim.held) == ["sb-1", "sb-1/output/pr-600/stdout", "sb-1/results"]
    table = await next_daemon(shim, tmp_path)
    for number, output in enumerate(outputs):
        assert await read_whole(table.find(f"pr-{number}")) == (number % 256, output, b"")


async def test_a_result_goes_only_when_all_of_it_was_asked_for(shim, tmp_path):
    leave_ended(shim, [b""] * (commands.READ_KEPT + 2))
    table = await next_daemon(shim, tmp_path)
    table.find("pr-0").read_info()
    for number in range(1, commands.READ_KEPT + 2):
        await read_whole(table.find(f"pr-{number}"))
    with pytest.raises(NotFoundError):
        table.find("pr-1")
    assert await read_whole(table.find("pr-0")) == (0, b"", b"")


@pytest.mark.parametrize("size", [60_000, 600_000], ids=["in memory", "on the disk"])
async def test_a_stream_that_was_read_is_freed(shim, tmp_path, monkeypatch, size):
    for name in ("READ_IN_MEMORY_BYTES_MAX", "READ_ON_DISK_BYTES_MAX"):
        monkeypatch.setattr(overflow, name, 2 * size)
    leave_ended(shim, [b"x" * size] * 20)
    table = await next_daemon(shim, tmp_path)
    for number in range(20):
        await output_of(table.find(f"pr-{number}").stdout)
    held_bytes = sum(os.fstat(fd).st_blocks * 512 for e in shim.held.values() for fd in e.fds)
    assert held_bytes < 4 * size
    assert await output_of(table.find("pr-19").stdout) == b"x" * size
    with pytest.raises(OutputLostError, match="were read already"):
        await output_of(table.find("pr-0").stdout)


async def test_at_the_limit_the_results_go_first_that_were_asked_for(shim, tmp_path, monkeypatch):
    leave_ended(shim, [b"x" * 60_000] * 20)
    table = await next_daemon(shim, tmp_path)
    for number in range(1, 20):
        table.find(f"pr-{number}").read_info()
    monkeypatch.setattr(commands, "RESULT_BYTES_MAX", 600_000)
    table._make_room()
    assert [table.find(name).returncode for name in ("pr-0", "pr-19")] == [0, 19]
    with pytest.raises(NotFoundError) as raised:
        table.find("pr-1")
    assert "kept until it is read" in raised.value.hint


async def test_an_id_names_one_command(shim, tmp_path):
    leave_ended(shim, [b""])
    table = await next_daemon(shim, tmp_path)
    assert table.repeated("pr-0", ProcessRequest(args=["true"])) is table.find("pr-0")
    with pytest.raises(ConflictError, match="another command"):
        table.repeated("pr-0", ProcessRequest(args=["false"]))


def test_a_result_that_was_cut_short_is_left_out(shim):
    file = ResultFile(shim, "sb-1/results")
    results = [
        Result(Command(id=f"pr-{n}", args=["true"], deadline_s=None), 0, [(9_000, b"x" * 9_000)])
        for n in range(3)
    ]
    for each in results[:2]:
        file.put(each)
    fd = shim.held["sb-1/results"].fds[0]
    os.ftruncate(fd, os.fstat(fd).st_size - 1_000)
    for expected in ([results[0]], [results[0], results[2]]):
        shim.restart()
        file = ResultFile(shim, "sb-1/results")
        assert file.adopt() == expected
        file.put(results[2])


def test_input_is_counted_and_a_kill_in_the_middle_is_known(shim, monkeypatch):
    sent = SentInput(shim, "sb-1/pr-0/input")
    reader, writer = os.pipe()
    sent.write("a", writer, memoryview(b"12345"))
    write = os.write

    def write_and_die(fd, data):
        count = write(fd, data)
        shim.restart()
        found.append(SentInput(shim, "sb-1/pr-0/input"))
        return count

    found = []
    with monkeypatch.context() as patch:
        patch.setattr(os, "write", write_and_die)
        sent.write("b", writer, memoryview(b"67"))
    os.close(reader)
    os.close(writer)
    assert (found[0].count_of("a"), found[0].count_of("new"), sent.count_of("b")) == (5, 0, 2)
    with pytest.raises(ConflictError, match="a part may be missing"):
        found[0].count_of("b")


def test_ended_sandboxes_stay_while_they_are_unread_and_fit(monkeypatch):
    monkeypatch.setattr(ended, "UNREAD_BYTES_MAX", 100 * ended.BYTES_MIN)
    kept, forgotten = ended.EndedAttempts(), []
    for number in range(300):
        table = SimpleNamespace(kept_bytes=int, forget_all=lambda n=number: forgotten.append(n))
        is_unread = number % 2 == 0
        kept.add(SimpleNamespace(id=number, commands=table, has_unread_results=is_unread.__bool__))
    found = [number for number in range(300) if kept.get(number)]
    assert sorted(found + forgotten) == list(range(300))
    assert set(found) >= {*range(100, 300, 2), *range(300 - ended.NEWEST_KEPT, 300)}
    assert len(found) <= 100 + ended.NEWEST_KEPT


def test_relatives_are_descendants_and_members_of_their_sessions():
    parents_and_sessions = {5: (0, 5), 6: (5, 6), 7: (1, 6), 8: (1, 5), 20: (0, 20), 21: (20, 20)}
    assert with_relatives({5, 99}, parents_and_sessions) == {5, 6, 7, 8}
