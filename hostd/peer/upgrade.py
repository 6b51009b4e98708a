"""Other versions of hostd on this host: installed beside the running one, started in its place.

    <prefix>/versions/<version>     an environment of its own for each, made by install.sh
    <prefix>/current                the one that starts

A bundle is a wheel of hostd, or an archive that ends with that wheel and so reads as one
(``scripts/bundle/archive.py``). It has the installer in it that knows what its version needs, and
that tries the migration. Among hosts of one release it travels as any other content does, by its
digest. A host of another release reads it from the host that has named it.

Other releases use the services and messages of this module, so those may only gain fields.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import fcntl
import os
import re
import shutil
import socket
import sys
import tempfile
import zipfile
from collections.abc import AsyncIterator, Callable
from io import BytesIO
from pathlib import Path
from typing import TYPE_CHECKING, Literal

import msgspec

from hostd import __version__
from hostd.errors import (
    BlobCorruptError,
    BlobMissingError,
    ConflictError,
    Error,
    InvalidError,
    TimeoutError,
    VersionMismatchError,
)
from hostd.fs.chunks import ChunkList, ChunkStore
from hostd.ids import Digest, HostId
from hostd.log import get_logger
from hostd.peer import installer
from hostd.peer.channel import Channel, Priority
from hostd.store import SCHEMA_VERSION, Store

if TYPE_CHECKING:
    from hostd.fs import CAS, FileSystem
    from hostd.peer.peers import Peers

log = get_logger(__name__)

INSTALL, CHANGE, TELL, BUNDLE = (
    "upgrade.install",
    "upgrade.change",
    "upgrade.tell",
    "upgrade.bundle",
)
READ = "upgrade.read"
"""Takes the digest of a bundle, and sends its bytes."""
TRIAL = "hostd.store.rollback.trial"
READ_SILENCE_S = 60.0
INSTALL_TIMEOUT_S = 1_800.0
"""Packages may have to be compiled on a slow machine."""
LOCK_LOOK_S = 0.5
RESTART_AFTER_S = 0.3
"""For the answer to leave this host, and for the others to hear of the last entry."""
COPY_BYTES = 1 << 20
PROGRAMS = "libexec/hostd"
"""In an environment that was made of a bundle's archive."""
MARK = ".bundle"
"""In a finished environment: the digest of what it was installed from."""


class Bundle(msgspec.Struct, frozen=True):
    """A version of hostd that hosts can fetch."""

    version: str
    digest: Digest
    size_bytes: int = 0
    chunk_hashes: bytes = b""
    """With these a host fetches it piece by piece, however slow its network is."""


class Progress(msgspec.Struct, frozen=True):
    """How far a host is with another version."""

    state: Literal["", "installing", "installed", "failed"] = ""
    version: str = ""
    why: str = ""
    """Of a failure: what the installer said last."""


class Nothing(msgspec.Struct, frozen=True):
    """A request without content."""


def installed_in() -> Path | None:
    """The directory where install.sh put this hostd; None when it was installed otherwise."""
    environment = Path(sys.prefix)
    prefix = environment.parent.parent
    is_ours = environment.parent.name == "versions" and (prefix / "current").is_symlink()
    return prefix if is_ours else None


def program() -> list[str]:
    """What starts hostd on this host: the version that was chosen last, else the one that runs."""
    if (prefix := installed_in()) is not None:
        # Not by way of the link: a running version must not change when the link does.
        return [str((prefix / "current").resolve() / "bin/hostd")]
    return [sys.executable, "-m", "hostd.daemon"]


def use_bundled_programs() -> None:
    """Let this process find the OCI runtimes, the init and nft of its bundle before any other."""
    own = Path(sys.prefix, PROGRAMS)
    # The version that ran before in this process has left its own in the PATH.
    others = [each for each in os.get_exec_path() if not each.endswith(PROGRAMS)]
    os.environ["PATH"] = os.pathsep.join([str(own), *others] if own.is_dir() else others)


def check_bundle(bundle: bytes | Path) -> tuple[str, int]:
    """The version and the schema of a bundle, given as its content or its file. Nothing is run.

    Raises:
        InvalidError: it is no wheel of hostd.
        VersionMismatchError: that version cannot read this lab's state.
    """
    try:
        with zipfile.ZipFile(bundle if isinstance(bundle, Path) else BytesIO(bundle)) as archive:
            version = installer.version_of(archive)
            schema = _number_in(archive, "hostd/store/schema.py", "SCHEMA_VERSION")
            archive.getinfo(f"hostd/{installer.SCRIPT}")
    except (zipfile.BadZipFile, KeyError) as error:
        raise InvalidError(
            "the file is no bundle of hostd",
            hint="it is an archive from make bundle, or a wheel",
        ) from error
    if schema < SCHEMA_VERSION:
        raise VersionMismatchError(
            f"hostd {version} reads states up to schema {schema}, this cluster's has"
            f" {SCHEMA_VERSION}",
            hint="to go back, restore the copy of the state that hostctl upgrade status names"
            " (docs/admin/upgrades.md)",
        )
    return version, schema


def _number_in(archive: zipfile.ZipFile, module: str, name: str) -> int:
    found = re.search(rf"^{name} = (\d+)$", archive.read(module).decode(), re.MULTILINE)
    if found is None:
        raise KeyError(name)
    return int(found[1])


class Upgrades:
    """Changes the version of this host. Use it from the event loop."""

    def __init__(
        self, *, data_dir: Path, fs: FileSystem, cas: CAS, begin_anew: Callable[[], None]
    ) -> None:
        """``begin_anew`` starts ``program()`` in place of this daemon; containers go on."""
        self._data_dir = data_dir
        self._fs = fs
        self._cas = cas
        self._begin_anew = begin_anew
        self._progress = Progress()
        self._last_digest: Digest | None = None
        self._wanted = asyncio.Queue[tuple[Bundle, HostId | None]](1)
        self._peers: Peers | None = None

    def offer(self, peers: Peers) -> None:
        """Let the other hosts use this, whichever release they run."""
        self._peers = peers
        peers.serve(READ, self._send_bundle)
        peers.answer(INSTALL, Bundle, lambda sender, bundle: self.install(bundle, sender))
        peers.answer(CHANGE, Bundle, lambda _, bundle: self.change(bundle))
        peers.answer(TELL, Nothing, lambda _, __: self.tell())
        peers.answer(BUNDLE, Nothing, lambda _, __: self.bundle())

    async def run(self) -> None:
        """Install what is asked for, one after the other, for ever."""
        while True:
            bundle, sender = await self._wanted.get()
            try:
                await self._install(bundle, sender)
                self._progress = Progress("installed", bundle.version)
            except (Error, OSError) as error:
                log.warning("a version was not installed", version=bundle.version, why=str(error))
                self._progress = Progress("failed", bundle.version, str(error))

    async def follow_switch(self, store: Store) -> None:
        """Restart as another release when the lab's log orders it (``store/engine/switch.py``)."""
        switch = await store.wait_switch()
        try:
            await self.change(Bundle(switch.version, switch.digest))
        except (Error, OSError) as error:
            # The state takes no command from this daemon any more, so it restarts all the same. It
            # then gets the upgrade as any host does that has missed the switch.
            log.warning("this host misses the switch", version=switch.version, why=str(error))
            self._begin_anew()

    async def tell(self) -> Progress:
        """How far it is."""
        return self._progress

    async def bundle(self) -> Bundle:
        """This very version, as others can fetch it."""
        return await self.with_chunks(Bundle(__version__, await asyncio.to_thread(self._put_own)))

    async def origin(self) -> Bundle:
        """This very version, by the digest of the bundle that an upgrade has installed it from."""
        digest = _installed_from(Path(sys.prefix))
        return Bundle(__version__, Digest(digest)) if digest else await self.bundle()

    def _put_own(self) -> Digest:
        if (kept := installer.kept_archive()) is None:
            return self._cas.put_bytes(installer.wheel())
        with kept.path.open("rb") as file, self._cas.writer() as writer:
            while piece := file.read(COPY_BYTES):
                writer.write(piece)
            return writer.commit()

    async def have(self, bundle: Bundle, holder: HostId | None = None) -> Path:
        """The file of a bundle on this host, fetched from the others if need be.

        ``holder`` is the host that has named the bundle, which may run another release.
        """
        peers = self._peers
        if peers and holder in peers.other_releases() and not self._cas.has(bundle.digest):
            await self._receive_bundle(peers.open(holder, READ, priority=Priority.BULK), bundle)
        if bundle.chunk_hashes and not self._cas.has(bundle.digest):
            chunks = ChunkList(bundle.size_bytes, bundle.chunk_hashes)
            await asyncio.to_thread(ChunkStore(self._cas).keep, bundle.digest, chunks)
        await self._fs.reader.fetcher.fetch_verified(bundle.digest)
        return self._cas.path(bundle.digest)

    async def _send_bundle(self, channel: Channel) -> None:
        digest = Digest((await channel.receive() or b"").decode())
        if not self._cas.has(digest):
            raise BlobMissingError(f"bundle {digest:.80} is not on this host")
        with self._cas.path(digest).open("rb") as file:
            while piece := await asyncio.to_thread(file.read, COPY_BYTES):
                await channel.send(piece)

    async def _receive_bundle(self, channel: Channel, bundle: Bundle) -> None:
        channel.send_nowait(bundle.digest.encode())
        channel.end()
        try:
            with self._cas.writer() as writer:
                while piece := await asyncio.wait_for(channel.receive(), READ_SILENCE_S):
                    await asyncio.to_thread(writer.write, piece)
                digest = await asyncio.to_thread(writer.commit)
        except builtins.TimeoutError:
            raise TimeoutError(f"host {channel.host_id} has stopped sending the bundle") from None
        finally:
            channel.reset()
        if digest != bundle.digest:
            raise BlobCorruptError(f"host {channel.host_id} has sent a damaged bundle")

    async def with_chunks(self, bundle: Bundle) -> Bundle:
        """The same bundle with the hashes of its chunks."""
        await self.have(bundle)
        chunks = await asyncio.to_thread(ChunkStore(self._cas).of, bundle.digest)
        return Bundle(bundle.version, bundle.digest, chunks.size, chunks.hashes)

    async def install(self, bundle: Bundle, sender: HostId | None = None) -> Progress:
        """Begin to install a version beside the running one and to try it; see ``tell``.

        Raises:
            ConflictError: another one is being installed, or hostd came here by other means.
        """
        if self._progress.state == "installing":
            if bundle.digest == self._last_digest:
                return self._progress  # An interrupted `upgrade apply` is being repeated.
            raise ConflictError(f"hostd {self._progress.version} is being installed here already")
        _prefix()
        self._wanted.put_nowait((bundle, sender))
        self._last_digest = bundle.digest
        self._progress = Progress("installing", bundle.version)
        return self._progress

    async def _install(self, bundle: Bundle, sender: HostId | None) -> None:
        environment = _prefix() / "versions" / bundle.version
        await self.have(bundle, sender)
        async with _alone(_prefix() / "versions/lock"):
            if _installed_from(environment) != bundle.digest:
                await self._run_installer(bundle)
                (environment / MARK).write_text(bundle.digest)
            else:  # The state has changed since the installer has tried it.
                python = str(environment / "bin/python3")
                await _run(python, "-I", "-m", TRIAL, str(self._data_dir), __version__)

    async def _run_installer(self, bundle: Bundle) -> None:
        with tempfile.TemporaryDirectory(dir=self._data_dir, prefix="upgrade-") as name:
            wheel = Path(name) / f"hostd-{bundle.version}-py3-none-any.whl"
            await asyncio.to_thread(shutil.copyfile, self._cas.path(bundle.digest), wheel)
            with zipfile.ZipFile(wheel) as archive:
                script = archive.extract(f"hostd/{installer.SCRIPT}", name)
            places = {"--prefix": _prefix(), "--data-dir": self._data_dir, "--source": wheel}
            options = [str(part) for pair in places.items() for part in pair]
            await _run("sh", script, "--beside", "--yes", "--quiet", *options)

    def require_installed(self, bundle: Bundle) -> Path:
        """Return the environment of an installed version.

        Raises:
            ConflictError: it is not installed here.
        """
        environment = _prefix() / "versions" / bundle.version
        if _installed_from(environment) != bundle.digest:
            raise ConflictError(f"hostd {bundle.version} is not installed on this host")
        return environment

    async def change(self, bundle: Bundle) -> Progress:
        """Start an installed version in place of this one; containers go on.

        Raises:
            ConflictError: it is not installed here.
        """
        prefix, environment = _prefix(), self.require_installed(bundle)
        link = prefix / "current.new"
        link.unlink(missing_ok=True)
        link.symlink_to(environment)
        os.replace(link, prefix / "current")
        log.info("another version takes over", version=bundle.version)
        asyncio.get_running_loop().call_later(RESTART_AFTER_S, self._begin_anew)
        return self._progress


def _prefix() -> Path:
    if (prefix := installed_in()) is None:
        raise ConflictError(
            f"hostd on {socket.gethostname()} was not installed by install.sh: it runs from"
            f" {sys.prefix}",
            hint="upgrade it there by the same means, then send it SIGHUP: containers go on",
        )
    return prefix


def _installed_from(environment: Path) -> str:
    mark = environment / MARK
    return mark.read_text() if mark.exists() else ""


@contextlib.asynccontextmanager
async def _alone(path: Path) -> AsyncIterator[None]:
    """Hold a lock: several daemons of one machine may have been installed in the same place."""
    with path.open("w") as file:
        while True:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                await asyncio.sleep(LOCK_LOOK_S)
        yield


async def _run(*command: str) -> None:
    """Run the installer; what it says last is the error."""
    process = await asyncio.create_subprocess_exec(
        *command,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    try:
        async with asyncio.timeout(INSTALL_TIMEOUT_S):
            said, _ = await process.communicate()
    except builtins.TimeoutError:
        process.kill()
        raise TimeoutError(f"the installer took more than {INSTALL_TIMEOUT_S:.0f} s") from None
    if process.returncode:
        lines = said.decode(errors="replace").splitlines()
        errors = [line for line in lines if line.startswith("error: ")] or lines[-1:]
        log.warning("the installer failed", said="\n".join(lines[-20:]))
        raise ConflictError("; ".join(errors).removeprefix("error: ") or "the installer failed")
