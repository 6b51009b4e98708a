"""The shim and the journal: what a sandbox's commands leave for the next daemon."""

import os
import signal

import pytest

from hostd.agent.entry.journal import BYTES_MAX, Command, Journal, Ring
from hostd.linux import libc
from hostd.runtime.shim import Shim
from hostd.runtime.spawn import Stdio, spawn


async def test_sandboxes_end_when_no_daemon_comes_back(tmp_path) -> None:
    shim = Shim(tmp_path, outlive_s=0)
    init = spawn(["/bin/sleep", "600"], env={}, stdio=Stdio())
    pidfd = libc.pidfd_open(init.pid)
    shim.hold("sb-1", [pidfd])
    os.close(pidfd)
    shim._socket.close()
    assert os.waitstatus_to_exitcode(await init.wait(60)) == -signal.SIGKILL
    await shim.close()


async def test_a_command_tells_how_it_ended_or_why_it_did_not_start(tmp_path) -> None:
    shim = Shim(tmp_path, outlive_s=0)
    with pytest.raises(FileNotFoundError):
        await shim.spawn("one", ["/nowhere"], {}, Stdio())
    process = await shim.spawn("one", ["sh", "-c", "exit 3"], {}, Stdio())
    assert os.waitstatus_to_exitcode(await process.wait(60)) == 3
    shim.drop("one")
    with pytest.raises(FileNotFoundError):
        await shim.spawn("two", ["/nowhere"], {}, Stdio())
    assert not os.access(f"/proc/{process.pid}", os.F_OK), "its zombie is reaped"
    await shim.close()


async def test_a_shim_that_does_not_answer_is_named_as_the_reason(tmp_path, monkeypatch):
    shim = Shim(tmp_path, outlive_s=0)
    shim.hold("one", [])
    shim._process.signal(signal.SIGSTOP)
    with monkeypatch.context() as patch, pytest.raises(TimeoutError) as caught:
        patch.setattr("hostd.runtime.shim.TIMEOUT_S", 0.01)
        await shim.spawn("two", ["true"], {}, Stdio())
    await shim.close()
    assert "shim did not start it in 0.01 s" in caught.value.strerror


def test_a_journal_has_the_end_of_long_output() -> None:
    journal = Journal.new(Command(id="pr-1", args=["yes"], deadline_s=None))
    kept, data = os.dup(journal.fd), os.urandom(BYTES_MAX - 5)
    for stream, piece in ((0, data), (1, b"error"), (0, b"12345678")):
        journal.write(stream, piece)
    journal.close(7)
    found = Journal(kept)
    out, err = Ring(found, 0), Ring(found, 1)
    assert (out.begin, out.read(3, BYTES_MAX)) == (3, data[3:] + b"12345678")
    assert (err.begin, err.read(0, BYTES_MAX)) == (0, b"error")
    assert (found.command, found.returncode) == (journal.command, 7)
    os.close(kept)
