"""One live volume in one container, from its claim to its unmount.

    <run>/live-mounts/<container>-<n>/shown   what the container gets: a bind of the directory, or
                                              of the NFS mount beside it

Any use of these paths may block while the volume's host is away, so the event loop never has one.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from hostd.clock import scaled
from hostd.errors import ConflictError, ConnectionError, ContainerStartError, Error
from hostd.fs import mounting
from hostd.ids import ImageId
from hostd.model import VolumeMount
from hostd.peer.trust import server_name_of
from hostd.runtime import syscalls
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.oci import rootfs
from hostd.runtime.spec import BindMount, ContainerSpec
from hostd.runtime.volumes.live import owners
from hostd.runtime.volumes.live.moving import placed_for
from hostd.runtime.volumes.live.nfs_client import NFSClient, ServerAddress
from hostd.runtime.volumes.live.parts import LiveParts
from hostd.runtime.volumes.live_mount import LiveMount
from hostd.runtime.volumes.notices import VolumeUser
from hostd.store.files.live_volumes import LiveRow

HOST_WAIT_S: Final = scaled(240.0)
"""A start waits so long for the volume's host. A job then goes back to the queue."""
EARLIER_WRITES_S: Final = 2.0
"""A start waits so long for the save of ended writers, so that a replay has their files."""


class AttachedLiveVolume:
    """Used on the event loop."""

    def __init__(self, parts: LiveParts, user: VolumeUser, place: Path, mount: VolumeMount) -> None:
        self.mount, self.user, self.container_id = mount, user, user.author.container_id
        self.client = NFSClient(place)
        """The client has no orders if the directory is bound without NFS."""
        self.row: LiveRow | None = None
        self.first_version: tuple[int, ImageId] | None = None
        self.is_open = False
        self.closing_since_s: float | None = None
        self.is_closed = False
        self._parts, self._shown = parts, place / "shown"

    async def open(self, row: LiveRow) -> BindMount:
        """Claim and mount the volume. ``close`` must follow, also after an error."""
        parts, author, self.row = self._parts, self.user.author, row
        row = self.row = await placed_for(parts, row, self.container_id, self.user.notify)
        if not row.is_shared and row.host_id != parts.cluster.host_id:
            raise ConnectionError(f"{row.title} can be mounted on host {row.host_name} alone")
        await self._note_first_version(row)
        title = f"{author.owner}'s {author.title}" if author.owner else author.title
        try:
            await parts.claim(row, self.container_id, title, writes=not self.mount.read_only)
        except ConflictError as error:  # The work is placed anew.
            raise ConnectionError(error.text) from None
        await self._wait_prepared(row)
        try:
            await self._in_thread(partial(self._mount, row, self.server_address(row)))
        except TimeoutError:
            why = self.client.why_waiting or "no answer"
            raise ConnectionError(
                f"host {row.host_name} does not serve {row.title}: {why}"
            ) from None
        except OSError as error:
            raise ContainerStartError(f"{row.title} cannot be mounted: {error.strerror}") from error
        self.is_open = True
        path, read_only = self.mount.path, self.mount.read_only
        return BindMount(source=self._shown, target=path, read_only=read_only, may_block=True)

    @property
    def directory(self) -> Path:
        """The host's path of what the container sees. Using it may wait for the volume's host."""
        return self._shown

    def adopt(self) -> bool:
        """Go on with what an earlier daemon has mounted. Return False if that is lost."""
        self._parts.claims.add((self.mount.volume_id, self.container_id))
        self.is_open = True
        return bool(mounting.mounts_below(self._shown))

    def server_address(self, row: LiveRow) -> ServerAddress:
        """Return where the volume's server is at present."""
        cluster = self._parts.cluster
        if row.host_id == cluster.host_id or cluster.peers is None:
            return ServerAddress(str(self._parts.servers / row.directory_name))
        return ServerAddress(cluster.peers.address_of(row.host_id), server_name_of(row.host_id))

    async def _note_first_version(self, row: LiveRow) -> None:
        if row.job_id and (code := await self._parts.store.volumes.version(row.id, 1)):
            self.first_version = code.version, code.image_id
            return
        until_s, latest = time.monotonic() + EARLIER_WRITES_S, row
        while latest.claims and all(e.has_ended for e in latest.claims):
            if time.monotonic() > until_s:
                break
            await asyncio.sleep(0.05)
            latest = await self._parts.store.live_volumes.get(row.id) or latest
        self.first_version = await self._parts.writer.newest(row.id)

    async def _wait_prepared(self, row: LiveRow) -> None:
        until_s, is_told = time.monotonic() + HOST_WAIT_S, False
        while True:
            try:
                await self._parts.requests.ask(row, "prepare")
                return
            except ConflictError as error:
                if not error.fields.get("is_away") or time.monotonic() > until_s:
                    raise ConnectionError(error.text, hint=error.hint) from None
            if not is_told:
                self.user.notify(f"waiting for host {row.host_name}, which has {row.title}")
            is_told = True
            await asyncio.sleep(1)

    async def _in_thread(self, step: Callable[[], None]) -> None:
        """Run a step that may wait for the server. If the caller gives up, the step fails."""
        work = asyncio.get_running_loop().run_in_executor(None, step)
        try:
            async with asyncio.timeout(HOST_WAIT_S):
                await asyncio.shield(work)
        finally:
            while not work.done():
                with contextlib.suppress(OSError):
                    self.client.refuse()
                await asyncio.wait({work}, timeout=0.5)
            work.exception()

    def _mount(self, row: LiveRow, server: ServerAddress) -> None:
        self.client.directory.parent.mkdir(0o711, exist_ok=True)
        self.client.directory.mkdir(0o700)
        top = self._parts.directory(row.directory_name).path
        if row.is_shared:
            self.client.connect(
                row.directory_name, self.container_id, server, self._parts.tls_files
            )
            self.client.mount()
            top = self.client.path
        self._shown.mkdir()
        with rootfs.opened(top) as top_fd:
            inside = "/" + self.mount.sub_path
            if self.mount.sub_path and not self.mount.read_only:
                rootfs.make_directory(top_fd, inside)
            try:
                source = syscalls.open_in_root(top_fd, inside, os.O_PATH | os.O_DIRECTORY)
            except FileNotFoundError, NotADirectoryError:
                raise ContainerStartError(
                    f"{row.title} has no directory {self.mount.sub_path}",
                    hint="a mount that may write creates it",
                ) from None
        try:
            syscalls.mount(f"/proc/self/fd/{source}", self._shown, flags=syscalls.MS_BIND)
        finally:
            os.close(source)
        syscalls.mount("none", self._shown, flags=syscalls.MS_PRIVATE)

    async def give_to_user(self, spec: ContainerSpec) -> ContainerSpec:
        """Let the container's user change all files, and return the spec to create it with."""
        assert self.row is not None, self.container_id
        user = await asyncio.to_thread(owners.user_of, spec)
        owners.admit_runtime(self.client.directory, spec, user)
        if user.uid == 0:
            return spec
        if self.row.is_shared:
            return owners.trusted_by_git(spec, self.mount.path)
        directory = self._parts.directory(self.row.directory_name)
        if not await finish_in_thread(partial(owners.show_as, user, self._shown, directory)):
            self.user.notify(
                f"{self.row.title}: its host has no idmapped mounts (Linux 5.12), so this work"
                " cannot change files that work under another uid creates or takes meanwhile"
            )
        return spec

    async def show_at(self, place: LiveMount) -> None:
        """Mount it below a sandbox's root too, where the file API sees it."""
        shown = self._shown
        await self._in_thread(partial(place.mount, shown, shown, read_only=self.mount.read_only))

    def shown_at(self, place: LiveMount) -> None:
        """Do nothing, since the mount is never replaced."""

    async def commit(self) -> int:
        """Save a version. Others see the files without this."""
        row = await self._parts.store.live_volumes.get(self.mount.volume_id)
        if row is None or row.is_saved:
            return await self.reload(0)
        return await self._parts.requests.ask(row, "keep")

    async def reload(self, _pid: int) -> int:
        """Return the newest version. The container has the present files anyway."""
        return (await self._parts.writer.newest(self.mount.volume_id))[0]

    async def close(self) -> list[str]:
        """Unmount it after the container's end. A job's shared directory is saved, too."""
        parts, self.is_open, self.closing_since_s = self._parts, False, time.monotonic()
        try:
            await asyncio.to_thread(dismantle, self.client)
        finally:
            self.is_closed = True
            with contextlib.suppress(Error):
                await parts.end_claim(self.mount.volume_id, self.container_id)
        row = await parts.store.live_volumes.get(self.mount.volume_id)
        if row is not None and row.job_id and not row.is_saved:
            try:
                await parts.requests.ask(row, "save")
                await parts.store.barrier()  # The job's end waits until this host sees the save.
            except Error as error:
                self.user.notify(
                    f"its last files are not saved yet: {error.text}; hostd keeps trying"
                )
        return []


def dismantle(client: NFSClient) -> None:
    """Take a container's mounts of a volume away, and end its relay. Blocks."""
    shown = client.directory / "shown"
    mounting.sweep(shown)
    with contextlib.suppress(FileNotFoundError):
        shown.rmdir()
    client.unmount()
    client.dismantle()
