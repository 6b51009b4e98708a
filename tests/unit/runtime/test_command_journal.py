"""A command's journal loses no output of a pipe, wherever the daemon is killed."""

import os
import signal
import tty

import pytest

from hostd.agent.entry.journal import BYTES_MAX, Command, Journal, Ring

CALLS = ("lseek", "pwrite", "splice", "read", "pread")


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
