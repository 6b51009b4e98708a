"""System calls through the C library do what Python's own functions do, where it has them."""

import errno
import os
import signal

import pytest

from hostd.linux import libc


def spawn(*args, stdout=libc.DEVNULL, env=None, default_signals=()):
    stdio = (libc.DEVNULL, stdout, libc.DEVNULL)
    return libc.spawn_in_session(
        args[0], args, env=env or {}, stdio=stdio, default_signals=default_signals
    )


def output_of(*args, **options):
    read, write = os.pipe()
    pid = spawn(*args, stdout=write, **options)
    os.close(write)
    with open(read, "rb") as pipe:
        said = pipe.read()
    assert os.waitpid(pid, 0)[1] == 0
    return said


def test_spawned_program_leads_a_session_and_ends_by_its_pidfd():
    pid = spawn("sleep", "60")
    pidfd = libc.pidfd_open(pid)
    assert (os.getsid(pid), os.get_inheritable(pidfd)) == (pid, False)
    libc.pidfd_send_signal(pidfd, signal.SIGKILL)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGKILL
    with pytest.raises(ProcessLookupError):
        libc.pidfd_send_signal(pidfd, signal.SIGKILL)
    os.close(pidfd)


def test_spawned_program_has_the_given_environment_alone():
    assert output_of("env", env={"A": "ü\udcff"}) == b"A=\xc3\xbc\xff\n"


def test_spawned_program_inherits_no_blocked_signal_and_only_chosen_ignored_ones():
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    try:
        status = output_of("cat", "/proc/self/status", default_signals=[signal.SIGPIPE]).decode()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
    fields = dict(line.split(":", 1) for line in status.splitlines())
    ignored = int(fields["SigIgn"], 16)
    assert int(fields["SigBlk"], 16) == 0
    assert [ignored >> (n - 1) & 1 for n in (signal.SIGPIPE, signal.SIGXFSZ)] == [0, 1]


def test_what_cannot_be_spawned_is_an_error():
    with pytest.raises(FileNotFoundError, match="/no/such/program"):
        spawn("/no/such/program")
    with pytest.raises(ValueError, match="null byte"):
        spawn("echo", "a\0b")


def test_ranges_are_copied_and_read_beyond_four_gibibytes():
    far = 5 << 30
    source, target = libc.memfd_create("source"), libc.memfd_create("target")
    os.pwrite(source, b"abcdef", far)
    assert libc.copy_file_range(source, target, offset=far + 1, count=100) == 5
    assert (os.pread(target, 10, far), os.get_inheritable(target)) == (b"\0bcdef", False)
    os.close(source)
    os.close(target)


def test_cached_bytes_are_read_and_others_are_not_waited_for():
    read, write = os.pipe()
    buffer = bytearray(4)
    with pytest.raises(OSError, match="Errno") as refused:
        libc.read_cached(read, buffer, -1)
    assert refused.value.errno in (errno.EAGAIN, errno.EOPNOTSUPP)
    os.close(read)
    os.close(write)
    with open(__file__, "rb") as file:
        text = file.read()
        assert libc.read_cached(file.fileno(), memoryview(buffer)[1:], 3) == 3
        assert libc.read_cached(file.fileno(), bytearray(), 0) == 0
    assert buffer == b"\0" + text[3:6]
