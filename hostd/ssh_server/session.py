"""One session of a connection: a shell or a command, with pipes or a terminal."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import signal
import subprocess
from collections.abc import Callable

from hostd.linux import libc
from hostd.ssh_server import OOM_MARGIN, terminal
from hostd.ssh_server.library import asyncssh
from hostd.ssh_server.locales import with_usable_locales
from hostd.ssh_server.login import NO_SHELL, login_variables, shell_arguments

Session = asyncssh.SSHServerProcess[bytes]

CHUNK_BYTES = 256 * 1024
"""Also the size of the pipes."""
LAST_BYTES_MAX = 2**20
"""Is read from a terminal after its command has ended, if other programs keep writing to it."""
NOT_EXECUTABLE, NOT_FOUND = 126, 127


async def run_session(session: Session) -> None:
    """Run what the client asks for, and send its exit status after all its output."""
    if session.subsystem is not None:
        text = f"error: there is no subsystem {session.subsystem!r}\nhint: sftp is the only one\n"
        _refuse(session, text, NOT_FOUND)
    elif (variables := login_variables()) is None:
        _refuse(session, NO_SHELL, NOT_FOUND)
    else:
        with contextlib.ExitStack() as descriptors:
            try:
                command = _Command(session, variables, descriptors)
            except (OSError, ValueError) as error:
                text = f"error: {variables['SHELL']} cannot be started: {error}\n"
                _refuse(session, text, NOT_EXECUTABLE)
                return
            await command.run()
        await command.collect()


def _refuse(session: Session, text: str, status: int) -> None:
    session.stderr.write((text.replace("\n", "\r\n") if session.term_type else text).encode())
    session.exit(status)


class _Command:
    """The process of a session, and the server's ends of its streams."""

    def __init__(
        self, session: Session, variables: dict[str, str], descriptors: contextlib.ExitStack
    ) -> None:
        """Start the process. ``descriptors`` closes its streams, which hangs up its terminal."""
        self._session = session
        self._has_terminal = session.term_type is not None
        variables = {**variables, **with_usable_locales(session.env, variables)}
        if agent := session.channel.get_agent_path():
            variables["SSH_AUTH_SOCK"] = agent
        with contextlib.ExitStack() as theirs:
            if self._has_terminal:
                master, slave = terminal.open_terminal(session.term_size, session.term_modes)
                theirs.callback(os.close, slave)
                descriptors.callback(os.close, master)
                variables |= {"TERM": session.term_type or "dumb", "SSH_TTY": os.ttyname(slave)}
                stdio, stdin, self._outputs = [slave] * 3, os.dup(master), {master: session.stdout}
            else:
                (read, stdin), (stdout, out), (stderr, err) = _pipe(), _pipe(), os.pipe()
                stdio, self._outputs = (
                    [read, out, err],
                    {stdout: session.stdout, stderr: session.stderr},
                )
                for each in stdio:
                    theirs.callback(os.close, each)
                for each in self._outputs:
                    descriptors.callback(os.close, each)
            self._stdin = descriptors.enter_context(open(stdin, "wb", buffering=0))
            for each in (stdin, *self._outputs):
                os.set_blocking(each, False)
            self._process = subprocess.Popen(
                shell_arguments(variables["SHELL"], session.command),
                executable=variables["SHELL"],
                env=variables,
                stdin=stdio[0],
                stdout=stdio[1],
                stderr=stdio[2],
                start_new_session=True,
                preexec_fn=self._prepare_child,
            )
        self._pidfd = libc.pidfd_open(self._process.pid)

    def _prepare_child(self) -> None:
        if self._has_terminal:
            terminal.take_terminal()
        with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "r+b", 0) as file:
            file.write(b"%d" % min(int(file.read()) + OOM_MARGIN, 1000))

    async def run(self) -> None:
        """Carry its streams until it ends or the client leaves."""
        async with asyncio.TaskGroup() as tasks:
            feeding = tasks.create_task(self._feed())
            ends = tasks.create_task(self._answer()), tasks.create_task(self._session.wait_closed())
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            for task in (feeding, *ends):
                task.cancel()

    async def collect(self) -> None:
        """Hang up on a command that still runs, and collect it whenever it ends."""
        with contextlib.suppress(PermissionError):  # It has become another user.
            self._process.send_signal(signal.SIGHUP)
        await _readable(self._pidfd)
        os.close(self._pidfd)
        self._process.wait()

    async def _answer(self) -> None:
        session = self._session
        with contextlib.suppress(OSError, asyncssh.Error):  # The client has left.
            async with asyncio.TaskGroup() as tasks:
                for source, target in self._outputs.items():
                    tasks.create_task(self._send(source, target))
            await _readable(self._pidfd)
            session.channel.set_write_buffer_limits(0)
            await session.stdout.drain()
            session.stdout.write_eof()
            status = self._process.wait()
            if status < 0 and -status in list(signal.Signals):
                session.exit_with_signal(signal.Signals(-status).name.removeprefix("SIG"))
            else:
                session.exit(status if status >= 0 else 128 - status)

    async def _send(self, source: int, target: asyncssh.SSHWriter[bytes]) -> None:
        """Send a pipe until its end, and a terminal until its command has ended, as sshd does."""
        watched = (source, self._pidfd) if self._has_terminal else (source,)
        left_bytes = LAST_BYTES_MAX
        while left_bytes > 0:
            is_over = self._has_terminal and self._process.poll() is not None
            try:
                data = os.read(source, CHUNK_BYTES)
            except BlockingIOError:
                if is_over:
                    return
                await _readable(*watched)
                continue
            except OSError:  # EIO: nobody has the terminal open any more.
                return
            if not data:
                return
            left_bytes -= len(data) if is_over else 0
            try:
                target.write(data)
                await target.drain()
            except OSError, asyncssh.Error:  # The client has left.
                return
            await asyncio.sleep(0)  # Keys and other sessions get a turn during endless output.

    async def _feed(self) -> None:
        while True:
            try:
                data = await self._session.stdin.read(CHUNK_BYTES)
            except asyncssh.TerminalSizeChanged as size:
                if self._has_terminal:
                    terminal.resize(self._stdin.fileno(), size.term_size)
            except asyncssh.SignalReceived as received:
                with contextlib.suppress(KeyError, OSError):
                    os.killpg(self._process.pid, signal.Signals[f"SIG{received.signal}"])
            except asyncssh.BreakReceived:
                continue
            except asyncssh.Error, OSError:  # The connection is lost.
                return
            else:
                if not data:
                    self._stdin.close()
                    return
                await self._write(memoryview(data))

    async def _write(self, data: memoryview) -> None:
        """Give the command input. What it does not want any more is dropped."""
        loop = asyncio.get_running_loop()
        with contextlib.suppress(OSError):
            while data := data[self._stdin.write(data) or 0 :]:
                await _ready((self._stdin.fileno(),), loop.add_writer, loop.remove_writer)


def _pipe() -> tuple[int, int]:
    ends = os.pipe()
    with contextlib.suppress(OSError):  # The user has used up the kernel's pages for large pipes.
        fcntl.fcntl(ends[0], fcntl.F_SETPIPE_SZ, CHUNK_BYTES)
    return ends


async def _readable(*descriptors: int) -> None:
    loop = asyncio.get_running_loop()
    await _ready(descriptors, loop.add_reader, loop.remove_reader)


async def _ready(
    descriptors: tuple[int, ...],
    watch: Callable[[int, Callable[[], None]], None],
    unwatch: Callable[[int], bool],
) -> None:
    is_ready = asyncio.Event()
    for each in descriptors:
        watch(each, is_ready.set)
    try:
        await is_ready.wait()
    finally:
        for each in descriptors:
            unwatch(each)
