"""A command's journal loses no output of a pipe, wherever the daemon is killed."""

import asyncio
import os
import signal
import tty
from unittest import mock

import pytest

from hostd.agent.entry.journal import BYTES_MAX, Command, Journal, Ring
from hostd.agent.entry.process import TIMED_OUT, LastingCommand, Running
from hostd.agent.entry.spool import Spool

CALLS = ("lseek", "pwrite", "splice", "read", "pread")


async def nothing_to_commit():
    return ""


def take_and_die(journal, stream, source, *, after_calls):
    """Take a piece in a child that is killed after so many system calls; return whether it was."""
    if not (pid := os.fork()):
        left = iter(range(after_calls - 1))

        def counted(call):
            def run(*args, **options):
                result = call(*args, **options)
                if next(left, None) is None:
                    os.kill(os.getpid(), signal.SIGKILL)
                return result

            return run

        try:
            for name in CALLS:
                setattr(os, name, counted(getattr(os, name)))
            journal.take(stream, source)
        finally:
            os._exit(0)
    return os.WIFSIGNALED(os.waitpid(pid, 0)[1])


@pytest.fixture
def journal():
    made = Journal.new(Command(id="pr-1", args=["yes"], deadline_s=None))
    yield made
    os.close(made.fd)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize("stream", [0, 1])
@pytest.mark.parametrize("earlier_bytes", [3, BYTES_MAX - 2], ids=["within", "at the ring's end"])
@pytest.mark.parametrize("after_calls", range(1, 6))
def test_output_of_a_pipe_is_kept_once(journal, stream, earlier_bytes, after_calls):
    journal.write(stream, b"." * earlier_bytes)
    source, output = os.pipe()
    os.write(output, b"a line\n")
    os.close(output)

    assert take_and_die(journal, stream, source, after_calls=after_calls)
    found = Journal(journal.fd)
    while found.take(stream, source):
        pass
    os.close(source)

    assert Ring(found, stream).read(earlier_bytes - 1, 100) == b".a line\n"
    assert found.end_of(1 - stream) == 0
    assert not found.was_reading


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize("after_calls", range(1, 9))
def test_output_of_a_terminal_is_kept_or_its_loss_is_known(journal, after_calls):
    source, output = os.openpty()
    tty.setraw(output)
    os.write(output, b"x")

    take_and_die(journal, 0, source, after_calls=after_calls)
    found = Journal(journal.fd)
    os.write(output, b"y")
    while not found.take(0, source).endswith(b"y"):
        pass
    os.close(source)
    os.close(output)

    assert Ring(found, 0).read(0, 100) in ([b"xy", b"y"] if found.was_reading else [b"xy"])


def command_of(journal, kill, *, has_exited):
    async def read(_take):
        return None if has_exited else await asyncio.Event().wait()

    process = mock.AsyncMock(pid=7, has_exited=has_exited, read=read, linger=mock.Mock())
    process.wait.return_value = 128 + signal.SIGKILL
    spools = [Spool(Ring(journal, stream), None) for stream in (0, 1)]
    running = Running(journal, process, journal.command.deadline_s, mock.Mock(), kill)
    return LastingCommand(journal.command, spools, running)


@pytest.mark.parametrize(("by_timeout", "returncode"), [(True, TIMED_OUT), (False, 137)])
async def test_the_next_daemon_knows_whether_a_timeout_has_killed_a_command(by_timeout, returncode):
    first = Journal.new(Command(id="pr-1", args=["sleep"], deadline_s=0.0))
    if by_timeout:
        killed = asyncio.Event()
        earlier = command_of(
            first, mock.AsyncMock(side_effect=lambda _: killed.set()), has_exited=False
        )
        task = asyncio.create_task(earlier.live(nothing_to_commit, lingers=False))
        await asyncio.wait_for(killed.wait(), 30)
    kill = mock.AsyncMock()
    adopted = command_of(Journal(os.dup(first.fd)), kill, has_exited=True)
    await adopted.live(nothing_to_commit, lingers=False)
    if by_timeout:
        task.cancel()
        await asyncio.wait([task])
    else:
        first.close()
    assert (adopted.returncode, kill.await_count) == (returncode, by_timeout)
