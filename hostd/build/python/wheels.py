"""The wheel store: the daemon's side of a step that installs with pip or uv (``WHEELS.md``).

``runner/wheel_step.py`` asks over a socket. It runs on the image's Python, so nothing that it says
is believed beyond its own step: keys are made here, of content that was hashed here.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import re
import shutil
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Literal

import msgspec
from blake3 import blake3

from hostd.build.attachments import PACKAGES_DIR
from hostd.build.layers import Layers
from hostd.build.order import StepOrder
from hostd.build.projects import installs_wheels
from hostd.build.python import wheel_files
from hostd.build.python.bytecode import Compiler, Python
from hostd.build.python.unpacked_files import UnpackedFiles
from hostd.build.python.wheel_entry import Entry, RecentEntries
from hostd.build.site import Site
from hostd.errors import Error, InvalidError
from hostd.fs import ImageStore, Tree
from hostd.fs.durable import storage_errors
from hostd.ids import Digest, hex_of
from hostd.log import get_logger
from hostd.model import ImageConfig
from hostd.runtime import BindMount
from hostd.runtime.allocation import Allocations
from hostd.runtime.finishing import finish_in_thread
from hostd.store.mentions import WHEEL_KEYS

log = get_logger(__name__)

TARGET = "/run/hostd/wheels"
_PROGRAM = Path(__file__).parents[2] / "runner" / "wheel_step.py"
_VERSION = 1
"""Of what is kept for a wheel; after a change each is unpacked again."""
_COMPILERS_MAX = len(os.sched_getaffinity(0))
_FILES_PER_COMPILER = 100
"""A wheel gets one more compiling process for each so many modules."""
_WHEELS_MAX = 10_000
_REQUEST_BYTES_MAX = 1 << 20
_SDK_SCRIPT = re.compile(r"#: .*\nset -e\ntag=")
"""How a script of ``sdk/installers.py`` begins."""
_UV = re.compile(
    r'^(?="\$tool/bin/uv" pip install --system --break-system-packages --compile-bytecode )',
    re.MULTILINE,
)
_Sha256 = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{64}\Z")]
_Folder = Annotated[str, msgspec.Meta(pattern=r"^/[^\x00]*\Z", max_length=1024)]


class _Unpacked(msgspec.Struct, frozen=True):
    """A wheel that uv has unpacked into its cache."""

    archive: _Folder
    """Its directory, as the step sees it."""
    folder: _Folder
    """The directory into which it is installed."""
    noted: _Sha256 | None = None
    """The name that the store has given it before."""


class _Request(msgspec.Struct, frozen=True):
    ask: Literal[
        "begin", "find", "stub", "keep", "take", "prepare", "add", "give_up", "begin_afresh"
    ]
    size: Annotated[int, msgspec.Meta(ge=0, le=wheel_files.BYTES_MAX)] = 0
    """Of the archive that follows ``keep``."""
    sha256: _Sha256 = "0" * 64
    python: Python | None = None
    wheels: tuple[tuple[_Sha256, _Folder], ...] = ()
    unlisted: frozenset[int] = frozenset()
    """The positions of those wheels whose files the step has no use for, and has not linked."""
    unpacked: Annotated[tuple[_Unpacked, ...], msgspec.Meta(max_length=_WHEELS_MAX)] = ()
    why: str = ""


def installer_args(order: StepOrder) -> tuple[str, ...] | None:
    """Return the command by which a step uses the store, or None if it installs no wheels."""
    program, args = f"{TARGET}/{_PROGRAM.name}", order.args
    if order.passwords or any(mount.kind in ("secret", "ssh") for mount, _ in order.mounts):
        return None  # What a step fetches with credentials is not for the lab's store.
    if order.stdin is not None:
        return args if installs_wheels(args, order.stdin) else None
    if args[:4] == ("python3", "-m", "pip", "install"):
        return ("python3", program, "pip", *args[3:])
    if _SDK_SCRIPT.match(args[-1]) and _UV.search(args[-1]):
        return (*args[:-1], _UV.sub(f"python3 -B {program} uv ", args[-1], count=1))
    return None


@dataclass(frozen=True, slots=True, kw_only=True)
class Wheels:
    """The wheel store of a host. Its entries are images, under keys of the layer cache."""

    images: ImageStore
    layers: Layers
    allocations: Allocations
    run_dir: Path
    scratch: Path
    recent: RecentEntries = field(default_factory=RecentEntries)

    @contextlib.asynccontextmanager
    async def serve(
        self, order: StepOrder, site: Site, say: Callable[[str], None]
    ) -> AsyncIterator[Installation]:
        """Answer one step for as long as the block lasts."""
        folder, socket = self.scratch / order.held.id, self.run_dir / order.held.id
        installation = Installation(self, order, site, folder, say)
        installation.mounts = [
            BindMount(source=folder / "shown", target=TARGET),
            BindMount(source=socket, target=f"{TARGET}.sock"),
        ]
        async with contextlib.AsyncExitStack() as stack:
            stack.callback(shutil.rmtree, folder, ignore_errors=True)
            with storage_errors():
                (folder / "shown").mkdir(parents=True)
                (folder / "shown").chmod(0o755)
                shutil.copy(_PROGRAM, folder / "shown")
                self.run_dir.mkdir(mode=0o711, parents=True, exist_ok=True)
            stack.push_async_callback(installation.close)
            server = await asyncio.start_unix_server(
                installation.talk, socket, limit=_REQUEST_BYTES_MAX
            )
            stack.callback(socket.unlink, missing_ok=True)
            stack.callback(server.close)
            socket.chmod(0o666)
            yield installation

    async def find(self, key: str, checked: set[Digest]) -> Entry | None:
        """Return an entry, with all of its content on this host.

        Args:
            checked: the blobs that this step has found whole. The entry's are added.
        """
        image = await self.layers.find(key)
        if image is None:
            return None
        try:
            self.images.note_use(image)
            entry = self.recent.get(key, image)
            if entry is None:
                entry = await asyncio.to_thread(lambda: Entry(image, self.images.tree(image)))
                self.recent.add(key, entry)
            whole = self.allocations.fs.whole_blobs()
            unknown = [each for each in entry.blobs - checked if each not in whole]
            if unknown and await asyncio.to_thread(self.images.cas.invalid, unknown):
                await self.allocations.fs.complete_image(image)
        except Error as error:
            log.warning("stored wheel is not whole, it is made again", image=image, why=error.text)
            return None
        checked.update(unknown)
        return entry

    async def save(self, tree: Tree) -> Entry:
        """Store a new entry, which is on disk after the next ``CAS.sync``."""
        image = await asyncio.to_thread(self.images.save, tree, ImageConfig(), sync=False)
        return await asyncio.to_thread(Entry, image, tree)


class Installation:
    """What one step has asked of the wheel store."""

    def __init__(
        self, wheels: Wheels, order: StepOrder, site: Site, folder: Path, say: Callable[[str], None]
    ) -> None:
        self.mounts: list[BindMount] = []
        self.cache: Path | None = None
        """The directory of the host that the step sees at ``PACKAGES_DIR``."""
        self.added_paths: set[bytes] = set()
        """Where the wheels' files will be. uv leaves a link at each, which need not be read."""
        self.why_not: str | None = "the image's python3 is missing, or older than 3.8"
        """Why the plain command must run instead; None while the step goes well."""
        self.is_afresh = False
        """The step must use nothing of a previous environment."""
        self.wants_fresh_start = False
        """The step has failed only because it began from a previous environment."""
        self._wheels = wheels
        self._parent = order.parent
        self._unpacked = UnpackedFiles(wheels.images, order.held.owner)
        self._site = site
        self._folder = folder
        self._say = say
        self._task: asyncio.Task[object] | None = None
        self._entries: dict[str, Entry] = {}
        """Found or made, by key."""
        self._new: set[str] = set()
        self._has_taken_files = False
        """Files that were taken may have repaired an entry that is not new."""
        self._checked: set[Digest] = set()
        self._added: list[tuple[bytes, Entry]] = []
        self._compilers = asyncio.Semaphore(_COMPILERS_MAX)
        self._taking_compilers = asyncio.Lock()
        self._reading_compiler = asyncio.Lock()
        self._compiler: Compiler | None = None
        self._compiling: dict[tuple[str, str, str], asyncio.Task[tuple[Entry, Entry]]] = {}
        self._compiled_files: list[int] = []
        """The number of modules in each wheel that was compiled for this step."""

    @property
    def has_added(self) -> bool:
        """Whether the installer was told to leave files out."""
        return bool(self._added)

    async def talk(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer the step's first connection; what the installer starts gets no other."""
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            if self._task is not None:
                return
            self._task, self.why_not = asyncio.current_task(), None
            try:
                while line := await reader.readline():
                    request = msgspec.json.decode(line, type=_Request)
                    try:
                        answer = await self._answer(request, reader)
                    except Error as error:
                        answer = {"error": error.text, "is_known": False}
                    writer.write(msgspec.json.encode(answer) + b"\n")
                    await writer.drain()
            except Exception as error:  # noqa: BLE001 - whatever it is, the plain command can run
                log.warning("request to the wheel store failed", error=repr(error))
                self.why_not = f"a request to the store failed: {error!r:.200}"

    async def close(self) -> None:
        """End what is still done for the step."""
        if self._task is not None:
            tasks = [self._task, *self._compiling.values()]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def finish(self, tree: Tree) -> Tree:
        """The step's files with those that were left out; what is new is noted for the cluster.

        Raises:
            InvalidError: the result would differ from the installer's own.
        """
        await self.close()  # No entry may be added between the sync and the notes.
        tree = await asyncio.to_thread(self._complete, tree)
        if self._new or self._has_taken_files:
            await asyncio.to_thread(self._wheels.images.cas.sync)
        note = self._wheels.layers.note
        # ``Layers.find`` has recorded the use of the other entries.
        await asyncio.gather(*(note(self._entries[key].image, [key]) for key in self._new))
        return tree

    def _complete(self, tree: Tree) -> Tree:
        before, cache = self._wheels.images.tree(self._parent).root, PACKAGES_DIR.encode()
        # Wheels bring no links, so their many files are searched only if the step has left one.
        has_links = wheel_files.link_into(tree.root, before, cache) is not None
        tree = wheel_files.add_wheels(tree, ((at, entry.added) for at, entry in self._added))
        if has_links and (link := wheel_files.link_into(tree.root, before, cache)):
            raise InvalidError(
                f"uv has put {os.fsdecode(link)} in a place that python3 does not use"
            )
        return tree

    async def _answer(self, request: _Request, reader: asyncio.StreamReader) -> dict[str, object]:
        match request.ask:
            case "begin":
                return {
                    "directories": [str(each) for each in self._site.directories],
                    "parent": self._parent,
                    "is_afresh": self.is_afresh,
                }
            case "find":
                return {"is_known": await self._find(_key(request.sha256)) is not None}
            case "stub":
                return {"is_known": await self._write_stub(request.sha256)}
            case "keep":
                return {"sha256": await self._keep(_pieces(reader, request.size))}
            case "take":
                async with asyncio.TaskGroup() as group:
                    taking = [group.create_task(self._take(e, request)) for e in request.unpacked]
                return {"wheels": [each.result() for each in taking]}
            case "prepare":
                await self._begin_compiling(request.python, request.wheels)
                return {}
            case "add":
                return {"wheels": await self._add(request)}
            case "give_up" | "begin_afresh":
                self.wants_fresh_start = request.ask == "begin_afresh"
                self.why_not = self.why_not or request.why[:500]
                return {}

    async def _find(self, key: str) -> Entry | None:
        if key not in self._entries and (found := await self._wheels.find(key, self._checked)):
            self._entries[key] = found
        return self._entries.get(key)

    def _note_new(self, key: str, entry: Entry) -> None:
        self._wheels.recent.add(key, entry)
        self._entries[key] = entry
        self._new.add(key)

    async def _write_stub(self, sha256: str) -> bool:
        found = await self._find(_key(sha256))
        if found is not None:
            cas, path = self._wheels.images.cas, self._folder / "shown" / f"{sha256}.whl"
            await finish_in_thread(lambda: wheel_files.write_stub(found.tree, cas, path))
        return found is not None

    async def _keep(self, pieces: AsyncIterator[bytes]) -> str:
        path = self._folder / "archive"
        hasher = hashlib.sha256()
        with path.open("wb") as file:
            async for piece in pieces:
                await asyncio.to_thread(hasher.update, piece)
                await finish_in_thread(lambda: file.write(piece))  # noqa: B023 - awaited here
        key, cas = _key(hasher.hexdigest()), self._wheels.images.cas
        if await self._find(key) is None:
            tree = await finish_in_thread(lambda: wheel_files.read_wheel(path, cas))
            self._note_new(key, await self._wheels.save(tree))
        path.unlink()
        return hasher.hexdigest()

    async def _take(self, wheel: _Unpacked, request: _Request) -> dict[str, str]:
        """Have an unpacked wheel in the store, begin to compile it, and return the answer."""
        name = wheel.noted
        try:
            if name is None or await self._find(_key(name)) is None:
                name = await self._keep_unpacked(wheel.archive)
        except Error as error:
            return {"error": error.text}
        with contextlib.suppress(Error):  # ``add`` meets the same error, and reports it.
            await self._begin_compiling(request.python, [(name, wheel.folder)])
        return {"sha256": name}

    async def _keep_unpacked(self, archive: str) -> str:
        """Store a directory of uv's cache, and return its name, which is the hash of its index."""
        if self.cache is None or not archive.startswith(f"{PACKAGES_DIR}/"):
            raise InvalidError(f"UV_CACHE_DIR is not below {PACKAGES_DIR}")
        top = os.fsencode(archive.removeprefix(f"{PACKAGES_DIR}/")).split(b"/")
        self._has_taken_files = True
        tree = await self._unpacked.take(self.cache, top, skipped=wheel_files.INSTALLERS_OWN)
        entry = await self._wheels.save(wheel_files.part_of(tree, is_added=True))
        manifest = await asyncio.to_thread(self._wheels.images.manifest, entry.image)
        name = entry.content_key = hex_of(Digest(manifest.index))
        if await self._find(_key(name)) is None:
            self._note_new(_key(name), entry)
        return name

    async def _begin_compiling(
        self, python: Python | None, wheels: Sequence[tuple[str, str]]
    ) -> list[asyncio.Task[tuple[Entry, Entry]]]:
        """Return a task for each wheel. It runs while the next wheels are stored."""
        if not wheels or python is None:
            return []
        async with self._reading_compiler:
            if self._compiler is None or self._compiler.python != python:
                parent = await asyncio.to_thread(self._wheels.images.tree, self._parent)
                self._compiler = await asyncio.to_thread(Compiler.of, parent, python)
        tasks = []
        for sha256, folder in wheels:
            key = (self._compiler.key, sha256, folder)
            if key not in self._compiling:
                if len(self._compiling) >= _WHEELS_MAX:
                    raise InvalidError(f"the step installs more than {_WHEELS_MAX} wheels")
                work = self._compiled(self._compiler, sha256, folder)
                self._compiling[key] = asyncio.create_task(work)  # noqa: TID251 - _add and close await it
            tasks.append(self._compiling[key])
        return tasks

    async def _add(self, request: _Request) -> list[dict[str, list[str]]]:
        tasks = await self._begin_compiling(request.python, request.wheels)
        if not tasks:
            return []
        answer: list[dict[str, list[str]]] = []
        results = await asyncio.gather(*tasks)
        for position, (source, compiled) in enumerate(results):
            _, folder = request.wheels[position]
            self._added.append((os.fsencode(folder), compiled))
            if position in request.unlisted:
                answer.append({"files": [], "bytecode": []})
                continue
            listing = await asyncio.to_thread(compiled.listing, source)
            self.added_paths.update(os.fsencode(f"{folder}/{path}") for path in listing["files"])
            answer.append(listing)
        unpacked = sum(_key(each) in self._new for each, _ in request.wheels)
        self._say(
            f"wheels from the store: {len(tasks)}; new: {unpacked},"
            f" compiled: {len(self._compiled_files)} (files: {sum(self._compiled_files)})"
        )
        return answer

    async def _compiled(self, compiler: Compiler, sha256: str, folder: str) -> tuple[Entry, Entry]:
        """Return a wheel's entry without its bytecode, and the one with it."""
        found = await self._find(_key(sha256))
        if found is None:
            raise InvalidError(f"wheel {sha256} is not in the store")
        modules, content = await asyncio.to_thread(lambda: (found.modules, found.content_key))
        if not modules:
            return found, found
        key, wheels = _key(content, compiler.key, folder), self._wheels
        done = await self._find(key)
        if done is None:
            processes = min(_COMPILERS_MAX, 1 + modules // _FILES_PER_COMPILER)
            tree = await compiler.compile(
                wheel_files.part_of(found.tree, is_added=True),
                folder,
                processes=processes,
                turn=self._turn_of(processes),
                images=wheels.images,
                allocations=wheels.allocations,
                unpacked=self._unpacked,
            )
            done = await wheels.save(tree)
            self._note_new(key, done)
            self._compiled_files.append(modules)
        return found, done

    @contextlib.asynccontextmanager
    async def _turn_of(self, processes: int) -> AsyncIterator[None]:
        """Hold so many of the step's compiling processes."""
        async with contextlib.AsyncExitStack() as stack:
            async with self._taking_compilers:  # Two wheels must not wait for each other's.
                for _ in range(processes):
                    await stack.enter_async_context(self._compilers)
            yield


async def _pieces(reader: asyncio.StreamReader, size: int) -> AsyncIterator[bytes]:
    while size:
        piece = await reader.readexactly(min(size, _REQUEST_BYTES_MAX))
        size -= len(piece)
        yield piece


def _key(*parts: str) -> str:
    return WHEEL_KEYS + blake3(msgspec.json.encode([_VERSION, *parts])).hexdigest()
