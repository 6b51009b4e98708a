"""The daemon's side of hostd-fs: starts it, talks to it, notices its death, starts it again.

The daemon holds the FUSE connection, so a mount outlives its hostd-fs: the next one is told about
the images and goes on where the last one died (``handover.py``). Containers notice a pause.

And hostd-fs outlives its daemon. The next one finds it (``leftover.py``), takes a copy of the
connection and waits for it to call.

One that hangs, or that runs other code or options, is replaced as soon as that loses no request:
at once from Linux 6.9 on, and else at an idle moment (``draining.py``). It serves until then. When
several die in a row, the connection is aborted and a new one mounted on the same path. Overlays
made before then keep the dead mount below them; ``on_fault`` reports that, and every lost request.

Concurrency: everything runs on the daemon's loop, with three tasks at most: ``run``, the handler of
the one control connection, and below it one task for each fetch that hostd-fs asked for. The daemon
never opens, nor looks up, a path at or below the mount: that could wait for the very process it
supervises.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import functools
import os
import signal
import socket
import struct
import subprocess
import sys
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Protocol, assert_never

import msgspec
from blake3 import blake3

import hostd
from hostd.errors import BlobMissingError, ContainerStartError, Error
from hostd.fs import control, draining, leftover, progress
from hostd.fs.changing import notes
from hostd.fs.fusemount import FuseMount
from hostd.fs.leftover import Leftover
from hostd.fs.slots import Slot, SlotBook
from hostd.ids import Digest, ImageId, is_digest
from hostd.linux import libc
from hostd.log import get_logger
from hostd.shared.backoff import backoff_s

log = get_logger(__name__)

READY_TIMEOUT_S = 60.0
"""From spawn to Ready: 0.2 s, nearly all of it imports; much longer on a loaded host."""

READY_MAX_S = 600.0
"""One that keeps working on its start gets this long instead."""

PING_INTERVAL_S = 2.0
PONG_TIMEOUT_S = 10.0
"""A hostd-fs that does not answer for this long hangs, unless its host starves it."""

STALL_MAX_S = 120.0
"""One that hangs for so long is killed, even if the reads that it has begun fail by that."""

CALL_TIMEOUT_S = 3.0
"""For a hostd-fs that outlived its daemon to call the next one; it tries 20 times a second."""

REPLY_TIMEOUT_S = 10.0
"""Of one Serve request: it maps a file of a few MiB."""

STOP_TIMEOUT_S = 2.0
"""From hanging up to SIGKILL when the daemon stops."""

DEATH_KNOWN_S = 1.0
"""By then the loop has heard of a death, even when it is busy."""

RESTART_FIRST_S, RESTART_MAX_S = 0.1, 5.0
"""The first restart is at once; these bound the pauses before further restarts in a row."""

HEALTHY_AFTER_S = 30.0
"""A hostd-fs that lived this long begins a new row."""

TAKEOVERS_MAX = 4
"""Times in a row that the next hostd-fs goes on with the mount of one that died."""


class Provider(Protocol):
    """Brings what hostd-fs asks for; called on the daemon's loop, many at the same time."""

    async def fetch_late(self, d: Digest, thread_id: int) -> None:
        """Fetch a blob and link it into ``late``; raises hostd.errors.Error."""
        ...

    async def fetch_chunk(self, d: Digest, number: int) -> None:
        """Make a chunk of a big blob readable; raises hostd.errors.Error."""
        ...

    def release(self, d: Digest) -> None:
        """Nobody has this big blob open any more."""
        ...


class FaultListener(Protocol):
    """Is called on the daemon's loop, perhaps several times for one fault."""

    def __call__(self, mountpoint: Path, *, is_lost: bool) -> None:
        """Note that a connection is lost for good, or else that some of its requests fail."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerOptions:
    """How hostd-fs is started."""

    run_dir: Path
    cas: Path
    fetch_timeout_s: float
    directories: Sequence[Path] = ()
    """The added directories of the store. A hostd-fs that knows others is replaced."""
    xattrs: bool = False
    """Serve extended attributes. Without, the kernel asks for them once and never again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SupervisorStatistics:
    """Immutable counters."""

    is_ready: bool
    pid: int | None
    restarts: int
    requests: dict[str, int]


@dataclass(slots=True)
class _Server:
    """One life of hostd-fs."""

    pid: int
    pidfd: int
    child: subprocess.Popen[bytes] | None
    """None: an earlier daemon's, in another process or before this one called exec."""
    command: Sequence[str]
    started_s: float
    is_outdated: bool = False
    """It runs other code or options, and serves only until it can be replaced."""
    is_drained: bool = False
    """It is stopped, and holds no request."""
    connected: asyncio.Event = field(default_factory=asyncio.Event)
    pong: asyncio.Event = field(default_factory=asyncio.Event)
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    """Death sets the other two as well: who waits for them looks at this one first."""
    writer: asyncio.StreamWriter | None = None
    conversation: asyncio.Task[None] | None = None
    """asyncio made this task, and ``_bury`` waits for it."""
    replies: dict[int, asyncio.Future[str]] = field(default_factory=dict)
    served: set[ImageId] = field(default_factory=set)

    def timeout(
        self, timeout_s: float, *, at_most_s: float
    ) -> contextlib.AbstractAsyncContextManager[None]:
        """Limit a wait for its answer. The limit is extended while its host starves it."""
        return progress.timeout(
            self.pid, timeout_s, unless=progress.is_starved, at_most_s=at_most_s
        )

    def reap(self) -> None:
        """Collect it after its death, if it is a child of this process."""
        if self.child is not None:
            self.child.wait()
        with contextlib.suppress(ChildProcessError):
            os.waitpid(self.pid, 0)


class Supervisor:
    """Keeps one hostd-fs alive."""

    def __init__(self, options: ServerOptions, provider: Provider, on_fault: FaultListener) -> None:
        self._on_fault = on_fault
        self._options = options
        self._provider = provider
        self._mount = FuseMount(options.run_dir)
        self.mountpoint = self._mount.path
        self._socket = options.run_dir / "fs.sock"
        self._pid_file = options.run_dir / "fs.pid"
        self.slots = SlotBook(options.run_dir / "fs.slots")
        self._server: _Server | None = None
        self._listener: asyncio.Server | None = None
        self._ready = asyncio.Event()
        self._threads = ThreadPoolExecutor(2, "hostd-fs-supervisor")
        self._watchdog = ThreadPoolExecutor(1, "hostd-fs-watchdog")
        self._tokens = count(1)
        self.has_adopted = False
        """The mount is an earlier daemon's: what was made on it works."""
        self.finish_checks: Callable[[], Awaitable[None]] | None = None
        """This is awaited before a dead server's requests fail, since overlays skip such layers."""
        self._restarts = 0
        self._requests: dict[str, int] = {}

    # --- life ------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Go on with the mount of an earlier daemon, and its hostd-fs; else start afresh.

        Raises:
            ContainerStartError: hostd-fs did not get ready in time.
        """
        found = await self._in_thread(self._find_leftover)
        if found is not None:
            self.has_adopted = True
            # Before anybody can call: only this process is listened to.
            self._supervise(found.pid, found.pidfd, found.command)
        self._listener = await asyncio.start_unix_server(
            self._converse, self._socket, limit=control.LINE_BYTES_MAX
        )
        self._socket.chmod(0o600)
        if found is not None:
            try:
                await self._adopt(found)
            except (OSError, Error) as error:
                log.warning("hostd-fs begins anew", why=str(error))
            else:
                return
        await self._spawn()

    async def _adopt(self, found: Leftover) -> None:
        """Go on with a hostd-fs, or let another one go on in its place."""
        server = self._server
        assert server is not None
        draining.resume(server.pidfd)  # The last daemon may have died while it had stopped it.
        is_different = found.command != self._command(found.fuse_there)
        server.is_outdated = is_different and await self._in_thread(self._can_successor_start)
        if await self._wait_answer(server, server.connected, CALL_TIMEOUT_S):
            with contextlib.suppress(Error):
                await self._prepare(server, is_new=False)
                is_due = server.is_outdated and await self._drain(server)
                if not is_due:
                    log.info("hostd-fs is adopted", pid=server.pid, is_outdated=is_different)
                    return
        log.info("hostd-fs is replaced", pid=server.pid)
        await self._bury(server, keep_mount=True)
        await self._spawn()

    def _can_successor_start(self) -> bool:
        """In a thread: load the code of a new hostd-fs, before a working one is given up for it."""
        try:
            subprocess.run(
                [*self._command(0), "--help"],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                env=_environment(),
                timeout=READY_TIMEOUT_S,
                check=True,
            )
        except (OSError, subprocess.SubprocessError) as error:
            log.warning("a new hostd-fs cannot start, so the old one goes on", why=str(error))
            return False
        return True

    async def run(self) -> None:
        """Watch hostd-fs for ever; restart it when it dies or hangs."""
        loop = asyncio.get_running_loop()
        attempt = 0
        while True:
            if (server := self._server) is not None:
                await self._wait_death(server)
                lived_s = loop.time() - server.started_s
                attempt = 0 if lived_s > HEALTHY_AFTER_S else attempt
                log.warning("hostd-fs is gone", pid=server.pid, lived_s=round(lived_s, 1))
                self._ready.clear()
                if self.finish_checks is not None:
                    await self.finish_checks()
                # A request that kills its server is sent to the next one, too.
                await self._bury(server, keep_mount=attempt < TAKEOVERS_MAX)
            await asyncio.sleep(backoff_s(attempt, RESTART_FIRST_S, RESTART_MAX_S, factor=5))
            attempt += 1
            self._restarts += 1
            try:
                await self._spawn(keep_mount=self._mount.is_open and attempt < TAKEOVERS_MAX)
            except (OSError, Error) as error:
                log.warning("hostd-fs cannot be started", why=str(error), attempt=attempt)

    async def close(self) -> None:
        """End hostd-fs and take its mount away; ``run`` must have been cancelled."""
        if (server := self._server) is not None:
            self._send(server, control.Stop())
            with contextlib.suppress(builtins.TimeoutError):
                async with asyncio.timeout(STOP_TIMEOUT_S):
                    await server.ended.wait()
            await self._bury(server)
        if self._mount.is_open:  # It has waited for the next hostd-fs.
            await self._in_thread(self._mount.close)
        if self._listener is not None:
            self._listener.close()
            self._socket.unlink(missing_ok=True)
        self._threads.shutdown(wait=False)
        self._watchdog.shutdown(wait=False)

    async def _spawn(self, *, keep_mount: bool = False) -> None:
        """Start hostd-fs on a new mount, or on the old one; returns when it offers all images.

        Args:
            keep_mount: for another try, if this one fails.
        """
        if not self._mount.is_open:
            await self._in_thread(self._mount.open)
        # Inline, a millisecond: a thread could start it just when this task is cancelled.
        child = self._popen()
        command = self._command(self._mount.descriptor)
        server = self._supervise(child.pid, libc.pidfd_open(child.pid), command, child)
        try:
            async with progress.timeout(
                server.pid, READY_TIMEOUT_S, unless=progress.is_working, at_most_s=READY_MAX_S
            ):
                await self._prepare(server)
        except builtins.TimeoutError:
            waited_s = asyncio.get_running_loop().time() - server.started_s
            await self._bury(server, keep_mount=keep_mount)
            text = f"hostd-fs was not ready within {waited_s:.0f} s"
            raise ContainerStartError(text, hint="the daemon's log has its output") from None
        except Error:
            await self._bury(server, keep_mount=keep_mount)
            raise
        log.info("hostd-fs is ready", pid=server.pid)

    def _supervise(
        self,
        pid: int,
        pidfd: int,
        command: Sequence[str],
        child: subprocess.Popen[bytes] | None = None,
    ) -> _Server:
        loop = asyncio.get_running_loop()
        server = self._server = _Server(pid, pidfd, child, command, started_s=loop.time())
        loop.add_reader(pidfd, self._on_death, server)
        return server

    def _command(self, fuse: int) -> list[str]:
        """What starts hostd-fs; one that was started by the same words need not be replaced."""
        options = self._options
        arguments = {
            "--run-dir": options.run_dir,
            "--cas": options.cas,
            "--control": self._socket,
            "--changing": options.run_dir / notes.TOP,
            "--fuse": fuse,
            "--fetch-timeout-s": options.fetch_timeout_s,
            "--code": _code_tag(),
        }
        command = [sys.executable, "-m", "hostd.fs.server"]
        command += [str(part) for pair in arguments.items() for part in pair]
        command += [f"--directory={each}" for each in options.directories]
        return command + (["--xattrs"] if options.xattrs else [])

    def _popen(self) -> subprocess.Popen[bytes]:
        fuse = self._mount.descriptor
        # A process group of its own: a Ctrl-C at the daemon must not end it before its mounts.
        process = subprocess.Popen(
            self._command(fuse),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            env=_environment(),
            process_group=0,
            pass_fds=(fuse,),
        )
        self._pid_file.write_text(f"{process.pid}\n")
        return process

    async def _prepare(self, server: _Server, *, is_new: bool = True) -> None:
        await server.connected.wait()
        if server.ended.is_set():
            status = server.child.poll() if server.child is not None else None
            text = f"hostd-fs ended with status {status} while it started"
            raise ContainerStartError(text, hint="the daemon's log has its output")
        for number, slot in self.slots.unnamed.items() if is_new else ():
            name = ImageId(f"gone-{number}")
            with contextlib.suppress(ContainerStartError):
                await self._offer(server, name, slot)
                self._send(server, control.Drop(image=name))
        for image, slot in list(self.slots.named.items()):
            if slot.path.exists():  # One lost index must not keep all others from being served.
                await self._offer(server, image, slot)
        self._send(server, control.Briefed())
        await self._in_thread(self._mount.tune)
        self._ready.set()

    def _on_death(self, server: _Server) -> None:
        asyncio.get_running_loop().remove_reader(server.pidfd)
        self._ready.clear()
        for event in (server.ended, server.connected, server.pong):
            event.set()
        for reply in server.replies.values():
            if not reply.done():
                reply.set_result("hostd-fs ended")

    async def _wait_death(self, server: _Server) -> None:
        """Return when it has ended, or is to be killed because it hangs or is outdated."""
        for value in count():
            with contextlib.suppress(builtins.TimeoutError):
                async with asyncio.timeout(PING_INTERVAL_S):
                    await server.ended.wait()
                return
            if server.is_outdated and await self._drain(server):
                return
            server.pong.clear()
            self._send(server, control.Ping(value=value))
            if not await self._wait_answer(server, server.pong, PONG_TIMEOUT_S):
                return
            # The mount is asked only now, since this request would keep it from being idle.
            server.pong.clear()
            answered = asyncio.get_running_loop().run_in_executor(
                self._watchdog, os.statvfs, self.mountpoint
            )
            answered.add_done_callback(lambda done: done.cancelled() or done.exception())
            answered.add_done_callback(lambda _: server.pong.set())
            if not await self._wait_answer(server, server.pong, PONG_TIMEOUT_S):
                return
            if answered.done() and (error := answered.exception()) is not None:
                log.warning("the mount of hostd-fs is dead", why=str(error))
                return

    async def _wait_answer(self, server: _Server, answer: asyncio.Event, timeout_s: float) -> bool:
        """Return True when it has answered, and False when it has ended or is to be killed."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + STALL_MAX_S
        while not (answer.is_set() or server.ended.is_set()):
            try:
                async with server.timeout(timeout_s, at_most_s=until_s - loop.time()):
                    await answer.wait()
            except builtins.TimeoutError:
                if await self._drain(server) or (loop.time() > until_s and not answer.is_set()):
                    log.warning("hostd-fs hangs and is killed", pid=server.pid)
                    return False
                log.warning("hostd-fs hangs, and its readers wait for it", pid=server.pid)
        return not server.ended.is_set()

    async def _drain(self, server: _Server) -> bool:
        """Return whether it can be killed without losing a request. If so, it must be, at once."""
        if self._mount.resend_unanswered():
            return True
        server.is_drained = await draining.stop_when_idle(
            server.pid, server.pidfd, lambda: self._mount.is_idle() and not server.replies
        )
        return server.is_drained

    def _pass_on_requests(self, server: _Server) -> bool:
        """See to what a dead hostd-fs has not answered, and return whether the mount can go on."""
        if self._mount.is_aborted():
            return False
        if server.is_drained or self._mount.resend_unanswered() or self._mount.is_idle():
            return True
        log.warning("reads that hostd-fs had begun have failed", pid=server.pid)
        # The report comes first, so that no job can end by a failed read before it.
        self._on_fault(self.mountpoint, is_lost=False)
        try:
            self._mount.fail_unanswered()
        except OSError as error:
            log.warning("the connection of hostd-fs cannot be kept", why=str(error))
            return False
        return True

    def check_connection(self) -> None:
        """Report a lost connection at once. Its readers fail before hostd-fs has ended."""
        if self._mount.is_aborted():
            self._on_fault(self.mountpoint, is_lost=True)

    def knows_directory(self, root: Path) -> bool:
        """Return whether the present hostd-fs reads blobs from an added directory of the store."""
        server = self._server
        return server is None or f"--directory={root}" in server.command

    async def _bury(self, server: _Server, *, keep_mount: bool = False) -> None:
        """Make sure that it is dead; may be repeated if cut short.

        Args:
            keep_mount: for the next one, who goes on where this one ended.
        """
        self._ready.clear()
        if not server.ended.is_set():
            libc.pidfd_send_signal(server.pidfd, signal.SIGKILL)
            await server.ended.wait()
        if server.writer is not None:
            server.writer.close()
        if server.conversation is not None:
            await asyncio.wait((server.conversation,), timeout=STOP_TIMEOUT_S)
        await self._in_thread(server.reap)
        if not (keep_mount and self._pass_on_requests(server)):
            self.has_adopted = False
            self._on_fault(self.mountpoint, is_lost=True)
            await self._in_thread(self._mount.close)
        self._pid_file.unlink(missing_ok=True)
        if self._server is server:
            self._server = None
            os.close(server.pidfd)

    # --- steps in a thread: they touch files, mounts and processes
    # ---------------------------------

    async def _in_thread[T](self, call: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._threads, call)

    def _find_leftover(self) -> Leftover | None:
        """The hostd-fs that lives on after its daemon; without one, its traces go."""
        self._socket.unlink(missing_ok=True)
        found = leftover.find(self._pid_file, self._options.run_dir)
        if found is not None:
            if self._mount.adopt(found.fuse):
                self.slots.recall()
                return found
            leftover.kill(found.pidfd)
            os.close(found.pidfd)
        self._mount.close()
        self.slots.begin()
        self._pid_file.unlink(missing_ok=True)
        return None

    # --- images ----------------------------------------------------------------------------------

    async def wait_ready(self, timeout_s: float) -> None:
        """Wait until hostd-fs serves.

        Raises:
            ContainerStartError: it did not come back in time.
        """
        try:
            async with asyncio.timeout(timeout_s):
                await self._ready.wait()
        except builtins.TimeoutError:
            text = f"hostd-fs is not running (waited {timeout_s} s)"
            raise ContainerStartError(text, hint="the daemon's log says why") from None

    async def wait_replaced(self, timeout_s: float) -> None:
        """The same, after an access failed as if hostd-fs were dead: that may not be known yet."""
        if (server := self._server) is not None:
            with contextlib.suppress(builtins.TimeoutError):
                async with asyncio.timeout(DEATH_KNOWN_S):
                    await server.ended.wait()
        await self.wait_ready(timeout_s)

    async def serve_recorded(self, name: str, path: Path) -> Path:
        """Offer an image to one root, under a name of its own, and note what is read.

        Returns:
            Where it is, until ``drop_image``.
        """
        slot = self.slots.add(ImageId(name), path)
        await self._request(
            lambda token: control.Serve(
                token=token, image=name, path=str(path), slot=slot.number, recorded=True
            )
        )
        return self.mountpoint / "img" / name

    async def collect(self, name: str) -> list[Digest]:
        """The blobs that were read from what is recorded under a name, in order."""
        path = self._options.run_dir / f"reads-{next(self._tokens)}"
        try:
            await self._request(
                lambda token: control.Collect(token=token, name=name, path=str(path))
            )
            return [Digest(line) for line in path.read_text().split()]
        finally:
            path.unlink(missing_ok=True)

    async def serve_image(self, image: ImageId, path: Path) -> None:
        """Offer an image as /img/<image>, now and after each restart.

        Raises:
            ContainerStartError: hostd-fs cannot read it, or ends.
        """
        slot = self.slots.add(image, path)
        server = self._server
        if server is not None and image not in server.served:
            await self._offer(server, image, slot)

    def drop_image(self, image: ImageId) -> None:
        """Stop offering an image."""
        self.slots.drop(image)
        if self._server is not None:
            self._server.served.discard(image)
            self._send(self._server, control.Drop(image=image))

    async def _offer(self, server: _Server, image: ImageId, slot: Slot) -> None:
        await self._request(
            lambda token: control.Serve(
                token=token, image=image, path=str(slot.path), slot=slot.number
            ),
            server,
        )
        server.served.add(image)

    async def _request(
        self, message: Callable[[int], control.Message], server: _Server | None = None
    ) -> None:
        """Send a message with a new token, and wait for Served.

        Raises:
            ContainerStartError: hostd-fs could not do it, did not answer, or is not there.
        """
        server = server or self._server
        if server is None:
            raise ContainerStartError("hostd-fs is not running")
        token = next(self._tokens)
        reply = server.replies[token] = asyncio.get_running_loop().create_future()
        try:
            self._send(server, message(token))
            async with server.timeout(REPLY_TIMEOUT_S, at_most_s=STALL_MAX_S):
                problem = await reply
        except builtins.TimeoutError:
            problem = f"it did not answer within {REPLY_TIMEOUT_S} s"
        finally:
            del server.replies[token]
        if problem:
            raise ContainerStartError(f"hostd-fs cannot do it: {problem}")

    # --- the control connection ------------------------------------------------------------------

    def _send(self, server: _Server, message: control.Message) -> None:
        """Queue one line; hostd-fs reads at once, and what it lets pile up is a few small lines."""
        if server.writer is not None and not server.writer.is_closing():
            server.writer.write(control.encode(message))

    async def _converse(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Read what hostd-fs says until it hangs up; fetches run beside and end with it."""
        server = self._server
        try:
            if server is not None and _peer_pid(writer) == server.pid:
                server.conversation = asyncio.current_task()
                async with asyncio.TaskGroup() as fetches:
                    async for line in reader:
                        self._obey(server, writer, control.decode_to_daemon(line), fetches)
                    raise _HungUp
        except* _HungUp:
            pass
        except* (OSError, ValueError, msgspec.MsgspecError) as errors:
            log.warning("hostd-fs speaks nonsense", why=str(errors.exceptions[0]))
        finally:
            writer.close()

    def _obey(
        self,
        server: _Server,
        writer: asyncio.StreamWriter,
        message: control.ToDaemon,
        fetches: asyncio.TaskGroup,
    ) -> None:
        match message:
            case control.Ready():
                server.writer = writer
                server.connected.set()
            case control.Served():
                if (reply := server.replies.get(message.token)) is not None and not reply.done():
                    reply.set_result(message.problem)
            case control.Pong():
                self._requests = message.requests
                server.pong.set()
            case control.Fetch():
                fetches.create_task(self._answer(server, message))
            case control.Released():
                if is_digest(message.blob):
                    self._provider.release(Digest(message.blob))
            case _:
                assert_never(message)

    async def _answer(self, server: _Server, request: control.Fetch) -> None:
        problem = ""
        try:
            if not is_digest(request.blob):
                raise BlobMissingError(f"{request.blob!r} is not a digest")
            d = Digest(request.blob)
            if request.chunk is None:
                await self._provider.fetch_late(d, request.token >> control.THREAD_SHIFT)
            else:
                await self._provider.fetch_chunk(d, request.chunk)
        except Error as error:
            problem = error.text
        except Exception as error:
            log.exception("fetch failed", blob=request.blob)
            problem = str(error) or type(error).__name__
        self._send(server, control.FetchDone(token=request.token, problem=problem))

    def statistics(self) -> SupervisorStatistics:
        """Counters since the start; requests are those of the present hostd-fs, 2 s old at most."""
        server = self._server
        return SupervisorStatistics(
            is_ready=self._ready.is_set(),
            pid=None if server is None else server.pid,
            restarts=self._restarts,
            requests=dict(self._requests),
        )


class _HungUp(Exception):
    """hostd-fs closed the connection."""


def _peer_pid(writer: asyncio.StreamWriter) -> int:
    """Process at the other end, as the kernel knows it (unix(7), SO_PEERCRED)."""
    peer: socket.socket = writer.get_extra_info("socket")
    credentials = peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
    pid: int = struct.unpack("3i", credentials)[0]
    return pid


def _environment() -> dict[str, str]:
    """This process's environment, with this very hostd first on the path."""
    here = str(Path(hostd.__file__).parents[1])
    paths = [here, *filter(None, [os.environ.get("PYTHONPATH")])]
    return {**os.environ, "PYTHONPATH": os.pathsep.join(paths)}


@functools.cache
def _code_tag() -> str:
    """Changes with the code that hostd-fs is made of."""
    here = Path(hostd.__file__).parent
    files = sorted((*here.glob("*.py"), *(here / "fs").rglob("*.py")))
    stamps = [(path.name, (status := path.stat()).st_size, status.st_mtime_ns) for path in files]
    return f"{hostd.__version__}-{blake3(repr(stamps).encode()).hexdigest(8)}"
