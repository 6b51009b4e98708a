"""Containers that are forked from a template are what ordinary ones are, and gain nothing."""

from __future__ import annotations

import asyncio
import errno
import itertools
import os
import pickle
import signal
import socket
import textwrap
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from hostd.agent.functions import templates
from hostd.agent.functions.fork import Fork
from hostd.agent.functions.template import Template
from hostd.errors import (
    ContainerExitedError,
    ContainerStartError,
    FunctionImportError,
    OutOfMemoryError,
    TimeoutError,
)
from hostd.model import RunnerInput
from hostd.model.apps import MEMORY_SNAPSHOT
from tests.fakes.nvidia_host import gpu_uuid
from tests.integration.runtime.test_runtime_isolation import X86_64

EVALUATES = """
import os, sys
LOADED_IN = os.uname().nodename
def f(code):
    try:
        return eval(code)
    except OSError as error:
        return error.errno
"""
CHECKS = """
import ctypes, fcntl, socket
libc = ctypes.CDLL(None, use_errno=True)
def call(number, *args):
    result = libc.syscall(ctypes.c_long(number), *map(ctypes.c_long, args))
    return ctypes.get_errno() if result == -1 else 0
def tried(action, *args):
    try:
        action(*args)
    except OSError as error:
        return error.errno
def checks():
    found = {name: call(number, *args) for name, (number, args) in CALLS.items()}
    for path in ("/proc/sys/kernel/core_pattern", "/proc/sys/net/ipv4/ip_forward",
                 "/sys/fs/cgroup/x", "/run/hostd/io/x", "/run/hostd/lib/x"):
        found[path] = tried(os.open, path, os.O_WRONLY | os.O_CREAT)
    found["masked"] = [open(p).read(1) for p in ("/proc/keys", "/proc/timer_list") if os.path.exists(p)]
    found["devices"] = sorted(set(os.listdir("/dev")) - {"core"})
    found["mknod"] = tried(os.mknod, "/tmp/zero", 0o20666, os.makedev(1, 5))
    found["trusted"] = tried(os.setxattr, "/tmp", "trusted.x", b"1")
    found["file of the host"] = [os.path.exists(top + CANARY) for top in ("", "/..", "/proc/1/root")]
    found["raw socket"] = tried(socket.socket, socket.AF_INET, socket.SOCK_RAW, 1)
    found["link down"] = tried(fcntl.ioctl, socket.socket(), 0x8914, b"lo".ljust(40, b"\\0"))
    found["listener of the host"] = tried(socket.create_connection, LISTENER, 20) is not None
    return found
AT_IMPORT = checks()
def rights():
    rows = dict(line.split(":") for line in open("/proc/self/status"))
    return {name: rows[name] for name in rows if name[:3] in ("Cap", "Uid", "Gid", "Gro", "NoN")}
def mounts():
    return {(row[4], row[5][:2]) for row in map(str.split, open("/proc/self/mountinfo"))}
"""
ON_OLDER_HOSTS_TOO = pytest.mark.parametrize(
    "host",
    [{}, pytest.param({"oci": "runc", "mode": "fuse"}, marks=pytest.mark.long)],
    indirect=True,
    ids=["usual", "older"],
)
_tokens = itertools.count(1)


class Box:
    """A container whose function evaluates what it gets."""

    def __init__(self, host: Any, function: Any, **placed: Any) -> None:
        self.handle, self.events = host.launch(function, **placed)

    def send(self, code: str) -> None:
        self.handle.send_input(RunnerInput(next(_tokens), pickle.dumps(((code,), {}))))

    async def ask(self, code: str) -> Any:
        await self.events.is_ready()
        self.send(code)
        return await self.events.value()

    async def is_copy(self) -> bool:
        return bool(await self.ask("LOADED_IN != os.uname().nodename"))

    @property
    def notes(self) -> str:
        return "\n".join(text.decode() for stream, text in self.events.lines if stream == "system")


def defined(host: Any, text: str = "", *, is_forked: bool = True, **options: Any) -> Any:
    env = {MEMORY_SNAPSHOT: "1"} if is_forked else {}
    return host.function(EVALUATES + textwrap.dedent(text), env=env, **options)


async def copy_of(host: Any, function: Any, **placed: Any) -> Box:
    box = Box(host, function, **placed)
    assert await box.is_copy(), box.notes
    return box


def configure(host: Any, **settings: Any) -> None:
    object.__setattr__(host.config, "runtime", replace(host.config.runtime, **settings))


def template_ids(host: Any) -> list[str]:
    return [path.name for path in (host.run_dir / "rootfs").glob("tp-*")]


@ON_OLDER_HOSTS_TOO
async def test_copies_are_whole_containers(host: Any) -> None:
    text = """
        import multiprocessing, shutil, signal, subprocess
        print("imported")
        os.environ["MINE"] = "kept"
        os.chdir("/tmp")
        written = open("written", "w"); written.write("import"); written.flush()
        read = open("/etc/passwd", "rb", buffering=0); read.read(2)
        os.remove("/etc/issue"); shutil.rmtree("/etc/apt"); os.mkdir("/etc/apt")
        lock = multiprocessing.get_context("fork").Lock()
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(print("asked to end")))
    """
    function = defined(host, text, memory_limit_mib=96)
    a, b, c = await asyncio.gather(*(copy_of(host, function) for _ in range(3)))
    assert len(template_ids(host)) == 1
    assert sum(box.events.lines.count(("stdout", b"imported")) for box in (a, b, c)) == 1
    assert a.events.states == ["creating", "starting", "warming"]
    assert await a.ask("os.environ['HOSTD_CONTAINER_ID'], os.environ['MINE'], os.getcwd()") == (
        a.handle.id, "kept", "/tmp",
    )  # fmt: skip
    assert await b.ask("os.environ['HOSTD_CONTAINER_ID']") == b.handle.id
    assert await b.ask("os.path.exists('/etc/issue'), os.listdir('/etc/apt')") == (False, [])

    await a.ask("written.write(' a'), written.flush(), lock.acquire(), print('from a')")
    seen = "open('written').read(), read.read(2), lock.acquire(False)"
    assert await a.ask(seen) == ("import a", b"ot", False)
    assert await b.ask(seen) == ("import", b"ot", True)
    assert [("stdout", b"from a") in box.events.lines for box in (a, b)] == [True, False]
    assert await a.ask("sum(name.isdigit() for name in os.listdir('/proc'))") == 3

    shell = await a.handle.container.exec(
        ["sh", "-c", "echo $(cat /tmp/written) $HOSTD_CONTAINER_ID"]
    )
    assert await shell.read() == ("stdout", f"import a {a.handle.id}\n".encode())
    await shell.close()

    b.send("len(b'x' * (200 << 20))")
    assert isinstance(await b.events.error(), OutOfMemoryError)
    c.send("os._exit(7)")
    error = await c.events.error()
    assert (type(error), error.fields["exit_code"]) == (ContainerExitedError, 7)

    a.send("print('sleeps', flush=True), __import__('time').sleep(600)")
    await host.until(lambda: ("stdout", b"sleeps") in a.events.lines)
    a.handle.cancel_input(next(iter(a.handle.held)))
    assert (await a.events.outputs.get())[1] == "failed"
    a.send("print('again', flush=True), __import__('time').sleep(600)")
    await host.until(lambda: ("stdout", b"again") in a.events.lines)
    a.handle.stop()
    assert await a.events.error() is None
    assert ("stdout", b"asked to end") in a.events.lines


@ON_OLDER_HOSTS_TOO
@pytest.mark.parametrize("user", ["", pytest.param("nobody", marks=pytest.mark.long)])
async def test_template_and_copy_are_confined_as_any_container(
    host: Any, tmp_path: Path, user: str
) -> None:
    config = host.images.manifest(host.image).config
    image = host.image
    if user:
        image = host.images.save(
            host.images.tree(image), config.__class__(env=config.env, user=user)
        )
    (tmp_path / "canary").touch()
    with socket.create_server((str(host.runtime.network.block[1]), 0)) as listener:
        given = (
            f"CALLS, CANARY, LISTENER = {X86_64, str(tmp_path / 'canary'), listener.getsockname()}"
        )
        plain = Box(host, defined(host, given + CHECKS, is_forked=False, image=image))
        function = defined(host, given + CHECKS, image=image)
        copy, other = await copy_of(host, function), await copy_of(host, function)
        expected = await plain.ask("checks()")
        assert await copy.ask("AT_IMPORT") == expected
        assert await copy.ask("checks()") == expected
    assert {expected[name] for name in X86_64} == {errno.EPERM}
    assert None not in expected.values()
    assert expected["listener of the host"]
    assert not any(expected["file of the host"])
    assert await copy.ask("rights()") == await plain.ask("rights()")
    assert await copy.ask("mounts()") >= await plain.ask("mounts()")
    assert await copy.ask("call(272, 0x20000000), call(308, -1, 0x20000)") == (errno.EPERM,) * 2

    await other.ask("globals().update(server=socket.create_server(('', 8000)))")
    reach = f"tried(socket.create_connection, ('{other.handle.container.address}', 8000), 0.2) or 0"
    assert await other.ask(reach) == 0
    assert (
        await copy.ask(
            f"socket.create_connection(('{other.handle.container.address}', 8000), 0.2) and 0"
        )
        != 0
    )


@pytest.mark.long
@ON_OLDER_HOSTS_TOO
async def test_a_template_cannot_reach_the_runtime_that_sets_up_its_copy(
    host: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The template's code runs between two forks, while the OCI runtime's process waits in a copy."""
    text = """
        import fcntl, socket
        def tried(action, *args):
            try:
                action(*args)
            except OSError as error:
                return error.errno
        SEEN = {}
        recvmsg = socket.socket.recvmsg
        def look(*args):
            received = recvmsg(*args)
            if os.getpid() != 1 and os.path.exists("/tmp/pid"):
                pid = open("/tmp/pid").read()
                SEEN["is there"] = tried(os.kill, int(pid), 0) is None
                SEEN["open"] = [name for name in ("root", "fd/0", "mem", "ns/mnt", "mountinfo")
                                if not tried(os.open, f"/proc/{pid}/{name}", os.O_RDONLY)]
                own = os.open("/proc/self/ns/mnt", os.O_RDONLY)
                SEEN["next namespace"] = tried(fcntl.ioctl, own, 0x8010B70B, bytes(16))
            return received
        socket.socket.recvmsg = look
    """
    function, enter, held = defined(host, text), templates.Fork.enter, asyncio.Event()
    waiting: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    async def late(self: Any, container: Any, *more: Any) -> None:
        if not waiting.done():
            waiting.set_result(container.helper_pid)
            await held.wait()
        await enter(self, container, *more)

    monkeypatch.setattr(templates.Fork, "enter", late)
    first = Box(host, function)
    status = Path(f"/proc/{await asyncio.wait_for(waiting, 40)}/status").read_text()
    inner = status.partition("NSpid:")[2].partition("\n")[0].split()[-2]
    (host.run_dir / "rootfs" / template_ids(host)[0] / "tmp/pid").write_text(inner)
    seen = await Box(host, function).ask("SEEN")
    held.set()
    assert seen == {"is there": True, "open": [], "next namespace": errno.EPERM}
    assert await first.is_copy()


REFUSED = {
    "import threading; threading.Timer(600, print).start()": "a thread running (Thread-1)",
    "import subprocess; p = subprocess.Popen(['sleep', '600'])": "a process running (sleep)",
    "import socket; s = socket.create_server(('', 80))": "a socket open",
    "ends = os.pipe()": "it left pipe:",
    "import fcntl; fcntl.flock(k := open('/tmp/k', 'w'), fcntl.LOCK_EX)": "a lock on /tmp/k",
    "import mmap; m = mmap.mmap(-1, 64 << 20)": "mapped as shared memory",
    "open('/dev/shm/x', 'w').close()": "/dev/shm/x",
    "sys.argv[0] == 'f' and os.getppid() == 1 and 'seeds' in str(sys.modules) and os._exit(3)": "exited with status 3",
    "from hostd.runner import namespaces as n; n.TEMPLATE_CAPABILITIES = ()": "differs from a container in CapPrm",
    "from hostd.runner import namespaces as n; n.Kernel.fork_as_init = n.Kernel.fork; os.close = id": "no new child",
}


@pytest.mark.parametrize(
    "text",
    [each if "Popen" in each else pytest.param(each, marks=pytest.mark.long) for each in REFUSED],
)
async def test_without_a_template_it_starts_the_ordinary_way_and_says_why(
    host: Any, text: str
) -> None:
    function = defined(host, text)
    for _ in range(2):
        created = host.runtime.statistics().created
        box = Box(host, function)
        assert not await box.is_copy()
        assert box.notes.startswith("no memory snapshot for f, it starts the ordinary way: ")
        assert REFUSED[text] in box.notes
    assert host.runtime.statistics().created == created + 1, "the refusal is remembered"
    await host.until(lambda: not template_ids(host))


async def test_a_copy_has_the_files_of_the_image_that_its_template_has_renamed(host: Any) -> None:
    text = "LS = open('/usr/bin/ls', 'rb').read(); os.rename('/usr/bin/ls', '/usr/bin/list')"
    box = Box(host, defined(host, text))
    assert await box.is_copy()
    assert await box.ask("open('/usr/bin/list', 'rb').read() == LS")


@pytest.mark.parametrize("change", ["/site/libgone.so", None])
async def test_a_copy_that_cannot_enter_gets_a_new_template_only_if_its_own_is_outdated(
    host: Any, monkeypatch: pytest.MonkeyPatch, change: str | None
) -> None:
    function = defined(host)
    await copy_of(host, function)
    (old,) = template_ids(host)
    enter = Fork.enter

    async def enter_unless_old(fork: Fork, *arguments: Any) -> None:
        if fork._template.id == old:
            raise ContainerStartError("an open file is gone")
        await enter(fork, *arguments)

    async def change_since(template: Template, _: object) -> str | None:
        return change if template.id == old else None

    monkeypatch.setattr(Fork, "enter", enter_unless_old)
    monkeypatch.setattr(Template, "change_since", change_since)
    box = Box(host, function)
    assert await box.is_copy() == bool(change), box.notes
    assert ("the ordinary way: an open file is gone" in box.notes) == (not change)


async def test_the_admin_turns_them_off(host: Any) -> None:
    configure(host, templates=False)
    box = Box(host, defined(host))
    assert not await box.is_copy()
    assert "runtime.templates is off" in box.notes
    assert host.runtime.statistics().containers == 1


@pytest.mark.long
async def test_errors_of_the_import_are_those_of_an_ordinary_start(host: Any) -> None:
    error = await Box(host, defined(host, "1 / 0")).events.error()
    assert isinstance(error, FunctionImportError)
    assert "ZeroDivisionError" in error.text
    hangs = defined(host, "import time; time.sleep(600)", startup_timeout_s=0.5)
    assert isinstance(await Box(host, hangs).events.error(), TimeoutError)
    left = Box(host, defined(host, "print('loads'); import time; time.sleep(600)"))
    await host.until(lambda: left.events.lines)
    left.handle.kill()
    await host.until(lambda: not template_ids(host))


@ON_OLDER_HOSTS_TOO
async def test_copies_have_their_own_gpus(host: Any) -> None:
    text = "import ctypes, glob; ctypes.CDLL('libcuda.so.1'); BEFORE = glob.glob('/dev/nvidia*')"
    function = defined(host, text, gpu=["ANY:1"])
    for number in range(2):
        box = await copy_of(host, function, gpus=[gpu_uuid(number)])
        seen = "BEFORE, glob.glob('/dev/nvidia[0-9]'), os.environ['NVIDIA_VISIBLE_DEVICES']"
        assert await box.ask(seen) == (
            ["/dev/nvidiactl"],
            [f"/dev/nvidia{number}"],
            gpu_uuid(number),
        )
    assert await box.ask("open('/dev/nvidia1', 'rb').read(2)") == b"\0\0"
    box.handle.kill()
    asks = defined(host, "open('/dev/nvidiactl').close()", gpu=["ANY:1"])
    box = Box(host, asks, gpus=[gpu_uuid(1)])
    assert not await box.is_copy()
    assert "it asked for a GPU" in box.notes


@pytest.mark.long
async def test_a_copy_ends_as_an_interpreter_does(host: Any) -> None:
    text = """
        import atexit, ctypes, threading
        class Last:
            def __del__(self): print("deleted")
        last = Last()
        sys.kept = open(os.dup(1), "w")
        atexit.register(print, "at exit")
    """
    box = await copy_of(host, defined(host, text))
    late = "threading.Timer(0.05, print, ['thread']).start()"
    await box.ask(f"{late}, sys.kept.write('buffered\\n'), ctypes.CDLL(None).puts(b'of C')")
    box.send("sys.exit(5)")
    assert (await box.events.error()).fields["exit_code"] == 5
    lines = [text for _, text in box.events.lines]
    assert lines == [b"thread", b"at exit", b"deleted", b"buffered", b"of C"]


@pytest.mark.long
async def test_random_numbers_differ_unless_they_are_seeded(host: Any) -> None:
    text = "import random; own, seeded = random.Random(), random.Random(5)"
    draw = "random.random(), own.random(), seeded.random()"
    for more, same in (("", [False, False, True]), ("; random.seed(1)", [True, False, True])):
        function = defined(host, text + more)
        drawn = [await (await copy_of(host, function)).ask(draw) for _ in range(2)]
        assert [one == other for one, other in zip(*drawn, strict=True)] == same


async def test_a_template_ends_after_its_copies_and_leaves_nothing(host: Any) -> None:
    function = defined(host, block_network=True)
    first = await copy_of(host, function)
    assert await first.ask("os.listdir('/sys/class/net')") == ["lo"]
    (old,) = template_ids(host)
    (interpreter,) = host.runtime.container(old).others()
    os.kill(interpreter, signal.SIGKILL)
    await host.until(lambda: not Path(f"/proc/{interpreter}").exists())
    second = await copy_of(host, function)
    assert await first.ask("1 + 1") == 2
    assert len(template_ids(host)) == 2

    first.handle.kill()
    await host.until(lambda: old not in template_ids(host))
    second.handle.kill()
    pid = second.handle.pid
    await host.until(lambda: not Path(f"/proc/{pid}").exists())
    assert len(template_ids(host)) == 1
    configure(host, template_idle_s=0)
    await host.until(lambda: not template_ids(host) and not any((host.run_dir / "ct").iterdir()))
    assert host.runtime.statistics().containers == 0
    assert list((host.run_dir / "bundles").iterdir()) == []
