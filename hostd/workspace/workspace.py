"""One run of a workspace, as a kind of lasting work.

The root is the image below a layer with all earlier changes. The home is a plain directory of this
host. Both are saved into the content store while the workspace runs, and after its end.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import AsyncIterator, Coroutine, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from hostd import errors
from hostd.agent.attempt import Attempt, HostParts
from hostd.agent.entry.interactive import (
    TERMINATED,
    TIMED_OUT,
    InteractiveAttempt,
    begun_from,
    orders_of,
)
from hostd.agent.functions.function_spec import API_TARGET
from hostd.agent.functions.staging import stage_for_hostctl
from hostd.agent.saved_state import SavedContainer
from hostd.clock import scaled
from hostd.errors import ConflictError, Error, InvalidError, StorageFullError
from hostd.fs import ImageStore, RootFS
from hostd.fs.durable import storage_errors
from hostd.fs.ownership import Owner
from hostd.fs.saving.layer_saver import SAVE_EVERY_S
from hostd.ids import ImageId
from hostd.model import ProcessRequest
from hostd.model.allocations import HeldAllocation
from hostd.model.saves import SaveSubject
from hostd.model.workspaces import WorkspaceRequest
from hostd.runtime import BindMount, Container, ContainerSpec, syscalls
from hostd.runtime.allocation import Setup, Workload
from hostd.runtime.attachments import Attached
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.network.refusals import Listener, Refusals
from hostd.runtime.oci.account_spec import why_not_confined
from hostd.runtime.oci.bundle import INIT_TARGET, LOGIN_SCRIPT, mount_targets
from hostd.runtime.patience import boot_id
from hostd.runtime.saving.source import record_layer
from hostd.runtime.spec import LIB_TARGET
from hostd.runtime.volumes.attached_volume import AttachedVolume
from hostd.runtime.volumes.directory_mounts import unbind_directory
from hostd.shared.units import MIB, spell_duration
from hostd.store import Store
from hostd.store.files import workspace_options
from hostd.store.files.workspaces import SavedFiles, SaveStatus
from hostd.store.work.job_records import JobAttemptRow
from hostd.workspace import furnishing
from hostd.workspace.file_warnings import TerminalNotices, restart_warning
from hostd.workspace.homes import Homes
from hostd.workspace.idleness import Activity, newest_change_s, warn_terminals
from hostd.workspace.jobs_mount import with_jobs
from hostd.workspace.last_save import WorkspaceFiles, WorkspaceOrigin
from hostd.workspace.lost_mounts import lost_mounts
from hostd.workspace.memory_watch import show_own_memory, watch_memory
from hostd.workspace.quota_watch import wait_for_excess
from hostd.workspace.subordinate_ids import first_id_of, move_into_block
from hostd.workspace.torn_files import take_notice

LOOK_EVERY_S, WARNING_S = scaled(30.0), 600.0
"""How often idleness is checked, and how long before the stop the warning comes, at most."""
PUBLISH_TIMEOUT_S = 10.0
"""How long a stop waits for the copy to reach other hosts; the host goes on with it later."""
SIGNAL_BORROWERS_S = 1.0
NOT_SAVED = "its latest files are not saved in the cluster"


class WorkspaceOrder(msgspec.Struct, frozen=True, kw_only=True):
    """All that a host must know to start a workspace."""

    id: str
    moves: int
    request: WorkspaceRequest
    saved: SavedFiles
    token: str
    """With it, hostctl acts as the owner for as long as this run lasts."""
    notices: list[str] = []
    """What the leader has left out of the request, and why."""


class SavedWorkspace(SavedContainer, kw_only=True):
    """The saved state of a workspace. Its private part is the container's specification."""

    order: WorkspaceOrder
    """Without the token."""
    placed: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Workspaces:
    """The ``Kind`` of workspaces, with the parts that they need besides those of all attempts."""

    parts: HostParts
    homes: Homes
    images: ImageStore
    store: Store

    async def attempts(self, rows: Sequence[JobAttemptRow]) -> list[Attempt]:
        """Return a workspace for each row whose order is still there."""
        made: list[Attempt] = []
        for row, held, order in await orders_of(self.parts, rows, WorkspaceOrder):
            made.append(workspace := begun_from(row, Workspace(self, held, order)))
            workspace.claim()  # It outlasts whoever has asked for it.
        return made

    async def adopt(self, saved: SavedContainer) -> Attempt | None:
        """Return the workspace that an earlier daemon has saved."""
        assert isinstance(saved, SavedWorkspace), saved.held.id
        return Workspace(self, saved.held, saved.order, saved)


class Workspace(InteractiveAttempt, Workload):
    """A workspace that starts, runs or saves its last files on this host."""

    has_inputs = False
    """A file that is in the way must not lock its owner out, so it catches up on a timer alone."""

    def __init__(
        self,
        kind: Workspaces,
        held: HeldAllocation,
        order: WorkspaceOrder,
        saved: SavedWorkspace | None = None,
    ) -> None:
        super().__init__(kind.parts, held, saved)
        self.title = f"workspace {order.request.name}"
        self.output = self.log
        self.logged_until_us = self.log.inherited_until_us
        self.borrowers: dict[InteractiveAttempt, asyncio.Event] = {}
        """The commands that run on its files in containers of their own. The event of each is set
        when its programs have got the signal to end, or when it has none."""
        self._kind = kind
        self._order = order
        self._home = kind.homes.of(order.id, order.moves)
        self._lib = Path(saved.lib if saved else "")
        self._placed = saved.placed if saved else None
        """None until the container has run, and so may have changed files."""
        self._files: WorkspaceFiles | None = None
        self._saving = asyncio.Lock()
        self._mounting = asyncio.Lock()
        """Is held while a volume gets a new overlay, and while a borrower looks its mounts up."""
        # Conflicts since the last stop, or since the last daemon's last save, were not shown yet.
        since_us = (
            self._home.saved() if saved else order.saved
        ).at_us or kind.parts.clock.wall_us()
        self._notices = TerminalNotices(kind.store, kind.parts.clock, order.id, since_us=since_us)
        self._used_at_s = time.monotonic()
        self._carried_bytes = 0

    def count_traffic(self, size_bytes: int) -> None:
        """Note bytes that this host has carried to or from it, which its network does not show."""
        self._carried_bytes += size_bytes

    def touch(self) -> None:
        """Note that somebody uses the workspace."""
        self._used_at_s = time.monotonic()

    def notify(self, text: str) -> None:
        """Add a line of hostd's own to the workspace's log, and show it in its terminals."""
        self.say(text)
        self._notices.add(text)

    def refusal_listener(self, refusals: Refusals) -> Listener:
        """Explain refused connections in the log alone, since editors cause them all the time."""
        return refusals.explainer(self.say)

    async def spec_for_borrower(self) -> ContainerSpec:
        """Return the container with the overlays that it has at present."""
        async with self._mounting:
            container = self.running()
            sources = {
                each.mount.path: await asyncio.to_thread(each.source_for, container.pid or 0)
                for each in self._volumes()
            }
        mounts = [replace(e, source=sources.get(e.target, e.source)) for e in container.spec.mounts]
        return replace(container.spec, mounts=mounts)

    def _volumes(self) -> list[AttachedVolume]:
        attachments = self._parts.allocations.attachments
        return [] if attachments is None else attachments.followed(self.id)

    @contextlib.asynccontextmanager
    async def _standstill(self) -> AsyncIterator[None]:
        async with self._mounting:
            if self.borrowers:
                raise ConflictError("a command that borrows GPUs has the same mounts")
            async with self.running().frozen():
                yield

    async def make_spec(self, root: RootFS, attached: Attached) -> ContainerSpec:
        """Return a container whose init only waits, and in which the owner is root."""
        request, parts = self._order.request, self._parts
        config = self._kind.images.manifest(ImageId(request.image_id)).config
        home = furnishing.home_of(self.allocation.held.owner, request)
        owner = root.owner or Owner(0, 0)
        env = furnishing.variables({**config.env, **attached.env}, request, self._order.token)
        shell = await finish_in_thread(
            partial(furnishing.furnish_root, root.path, owner, home=home, path=env["PATH"])
        )
        mounts = [
            BindMount(source=self._lib, target=LIB_TARGET),
            BindMount(source=parts.config.container_socket.parent, target=API_TARGET),
        ]
        if furnishing.has_separate_home(request, home):
            await finish_in_thread(partial(self._home.give_to, owner))
            await finish_in_thread(
                partial(furnishing.furnish_home, root.path, self._home.path, owner)
            )
            mounts.append(BindMount(source=self._bind_home(root), target=home, read_only=False))
        spec = ContainerSpec(
            id=self.id,
            rootfs=root.path,
            hostname=request.name,
            args=(INIT_TARGET, "-P"),
            env={**env, "HOME": home, "SHELL": shell},
            mounts=[*mounts, *attached.mounts],
            cwd=request.directory or home,
            init_cwd="/",
            cpu=request.cpu,
            memory_limit_bytes=request.memory_mib and request.memory_mib * MIB,
            profile="shell",
            placed=[LOGIN_SCRIPT, furnishing.SUDO_SETTINGS],
            outlives=True,
        )
        return await self._as_root(spec, attached)

    async def run(self, container: Container) -> None:
        """Start the container's init."""
        await finish_in_thread(partial(show_own_memory, container))
        await container.start()

    async def _as_root(self, spec: ContainerSpec, attached: Attached) -> ContainerSpec:
        """With host directories, the workspace's root is the owner's account on the host."""
        if (account := attached.account) is not None:
            if problem := why_not_confined(self._parts.allocations.runtime.program):
                self.say(f"you are {account.name} here, and cannot become root: {problem}")
                return spec
            first_id = await first_id_of(self._kind.store, account.uid)
            await finish_in_thread(partial(move_into_block, self._home.path, first_id))
            spec = replace(
                spec,
                account=account.name,
                account_is_root=True,
                subordinate_id=first_id,
                # As root, tar would try to give files away, which host directories refuse.
                env={"TAR_OPTIONS": "--no-same-owner", **spec.env},
                user=f"{account.uid}:{account.gid}",
                groups=account.groups,
                follows=any(each.follows for each in spec.mounts),
            )
        return replace(spec, env={"USER": "root", "LOGNAME": "root", **spec.env})

    def _bind_home(self, root: RootFS) -> Path:
        """Show the home beside the root, where an OCI runtime in a user namespace can reach it."""
        place = root.path.with_name(f"{self.id}-home")
        place.mkdir(0o711)
        self.allocation.stack.callback(unbind_directory, place)
        syscalls.mount(str(self._home.path), place, flags=syscalls.MS_BIND)
        self.allocation.home = place
        return place

    async def _take_home(self) -> None:
        """Wait for an earlier run that still saves its files; the leader may have given it up."""
        in_use = self._kind.homes.in_use
        while (earlier := in_use.get(self._home)) is not None:
            await earlier.wait()
        is_free = in_use[self._home] = asyncio.Event()
        self.allocation.stack.callback(is_free.set)
        self.allocation.stack.callback(in_use.pop, self._home)
        self._kind.homes.savers[self._home] = self._save_on_request
        self.allocation.stack.callback(self._kind.homes.savers.pop, self._home)
        sizes, name = self._kind.homes.sizes, self._home.directory.name
        sizes.writers[name] = self.allocation
        self.allocation.stack.callback(sizes.release, name)

    async def _open_container(self) -> Container:
        await self._take_home()
        if self._saved is not None:
            container = await self._adopt(self._saved)
            await self._record_files(())
            return container
        try:
            with storage_errors():
                container = await self._start()
        except Error as error:  # The leader learns only the reason, so that takes the hint along.
            self.end(TERMINATED, "; ".join(filter(None, (error.text, error.hint))))
            raise
        self._placed = (*mount_targets(container.spec), *container.spec.placed)
        changes = self._home.saved().root
        await self._record_files((changes,) if changes else ())
        return container

    async def _record_files(self, patched: tuple[ImageId, ...]) -> WorkspaceFiles:
        """Protect the root's layer until it is saved, also across a reboot."""
        kind, root, order = self._kind, self.allocation.root, self._order
        assert root is not None, self.id
        subject = SaveSubject(
            key=root.name,
            kind="workspace",
            id=order.id,
            container_id=self.id,
            owner=self.allocation.held.owner,
            title=self.title,
        )
        origin = WorkspaceOrigin(
            subject=subject,
            images=tuple(root.images),
            patched=patched,
            moves=order.moves,
            placed=self._placed or (),
        )
        try:
            await record_layer(root, origin)
        except (Error, OSError) as error:  # Its owner may have started it to make room.
            self.notify(f"a reboot would lose unsaved changes outside the home: {error}")
        fs = self._parts.allocations.fs
        self._files = WorkspaceFiles(kind.store, fs, kind.images, kind.homes, root, origin)
        return self._files

    async def _take_over_last_run(self) -> bool:
        """Store the last run's unsaved changes to the image, and return whether that was done.

        Without room for that, the workspace starts all the same, so that its owner can make some.
        """
        has_taken = False
        for files in await self._parts.pending.withdraw(self._order.id):
            assert isinstance(files, WorkspaceFiles), files
            try:
                with self._kind.homes.copying(self._home), storage_errors():
                    await files.save_root()
            except (StorageFullError, InvalidError) as error:
                place = await files.set_aside(self._parts.config.data_dir)
                self.notify(
                    f"the last run's changes outside the home could not be saved ({error});"
                    f" an admin finds them in {place}"
                )
            except BaseException:
                self._parts.pending.add(files)
                raise
            else:
                await files.release()
                has_taken = True
        return has_taken

    async def _leave_out_lost_mounts(self) -> None:
        """A first start fails instead: it has no files to protect, and a path may be mistyped."""
        attachments, order = self._parts.allocations.attachments, self._order
        if attachments is None or not (order.saved.home or self._home.saved().at_us):
            return
        lost = await lost_mounts(attachments, self.allocation.held, order.request, self.say)
        mounts = [each for each in order.request.mounts if each.path not in lost]
        request = msgspec.structs.replace(order.request, mounts=mounts)
        self._order, store = msgspec.structs.replace(order, request=request), self._kind.store
        for text in lost.values():
            self.notify(text)
            await store.propose(
                workspace_options.AddWorkspaceNotice(
                    at_us=self._parts.clock.wall_us(), container_id=self.id, text=text
                )
            )

    async def _start(self) -> Container:
        for text in self._order.notices:
            self.notify(text)
        await self._leave_out_lost_mounts()
        request, fs = self._order.request, self._parts.allocations.fs
        self._lib = Path(os.path.realpath(await self._parts.wait_lib()))
        await asyncio.to_thread(stage_for_hostctl, self._lib)
        await self._kind.homes.make_room_for_start()
        has_kept_home = self._home.path.is_dir()
        is_complete = await self._take_over_last_run()
        if notice := await asyncio.to_thread(take_notice, self._home):
            self.notify(notice)
        saved = await self._kind.homes.prepare(self._home, self._order.saved)
        if not is_complete and (warning := restart_warning(saved, has_kept_home=has_kept_home)):
            self.notify(warning)
        await finish_in_thread(partial(self._home.note, saved))
        changes = [await fs.plain_image(saved.root)] if saved.root else []
        layers = [*changes, ImageId(request.image_id)]
        setup = Setup(
            layers=layers,
            function="all workspaces",
            records="never",
            environment=request.environment,
            secrets=request.secrets,
            mounts=await with_jobs(fs, self._kind.images, layers, request.mounts),
            lends_root=True,
            is_durable=True,
        )
        now_us = self._parts.clock.wall_us()
        container = await self.allocation.start(setup, self)
        if saved.after_run or not has_kept_home:  # The copy lacks nothing up to this moment.
            at_us, status = max(now_us, saved.at_us + 1), SaveStatus(as_of_us=now_us)
            current = msgspec.structs.replace(saved, at_us=at_us, after_run="", status=status)
            await finish_in_thread(partial(self._home.note, current))
        return container

    async def _adopt(self, saved: SavedContainer) -> Container:
        spec = msgspec.msgpack.decode(
            self._parts.saved.read_private(self.id),
            type=ContainerSpec,
            dec_hook=lambda _, at: Path(at),
        )
        has_mounts = bool(self._order.request.mounts)
        container = await self.allocation.adopt(
            saved.container, self, has_mounts=has_mounts, spec=spec
        )
        assert self.allocation.root is not None, self.id
        self._bind_home(self.allocation.root)
        self.adopt_commands(container, "")
        return container

    def _main_request(self) -> ProcessRequest | None:
        return None

    def _time_limit(self) -> tuple[float, str] | None:
        return None

    def _save(self) -> None:
        container = self.running()
        saved = SavedWorkspace(
            boot_id=boot_id(),
            container=self._parts.allocations.runtime.keepsake(container),
            held=self.allocation.held,
            lib=str(self._lib),
            order=msgspec.structs.replace(self._order, token=""),
            placed=self._placed or (),
        )
        self._parts.saved.write(saved)
        self._parts.saved.write_private(saved.container, container.spec)

    def _helpers(self) -> Sequence[Coroutine[Any, Any, None]]:
        watches = [self._stop_when_idle(), self._stop_over_quota()]
        assert self.container is not None, self.id
        if (pid := self.container.pid) is not None:
            watches += [each.follow(pid, self._standstill) for each in self._volumes()]
        hint = f"hostctl workspace update {self._order.request.name} --memory SIZE raises it"
        watches.append(watch_memory(self.container, self.notify, hint))
        watches.append(self._notices.run(partial(warn_terminals, self.container)))
        return [self._keep_saving(), *watches]

    async def _stop_over_quota(self) -> None:
        kind, owner, home = self._kind, self.allocation.held.owner, self._home.directory.name
        reason = await wait_for_excess(kind.store, owner, kind.homes.sizes, home, self.notify)
        self.end(TERMINATED, reason)

    async def _stop_when_idle(self) -> None:
        assert self.container is not None, self.id
        activity = Activity(self.container, self._parts.config.container_socket)
        limit_s, is_warned = self._order.request.idle_s, False
        while True:
            await asyncio.sleep(max(min(LOOK_EVERY_S, limit_s / 8 or LOOK_EVERY_S), 0.1))
            row = await self._kind.store.workspaces.get(self._order.id)
            if row is not None and row.request.idle_s != limit_s:
                limit_s = row.request.idle_s
                self.touch()
            if not limit_s:
                continue
            warning_s = min(WARNING_S, limit_s / 2)
            if await asyncio.to_thread(activity.was_used, self._carried_bytes) or self.borrowers:
                self.touch()
            idle_s = time.monotonic() - self._used_at_s
            if idle_s >= (limit_s if is_warned else limit_s - warning_s):
                await self._note_changed_files()  # This is too much work for every look.
                idle_s = time.monotonic() - self._used_at_s
            if idle_s < limit_s - warning_s:
                is_warned = False
            elif not is_warned:
                is_warned = True
                text = (
                    f"{self.title} is idle, and stops in {spell_duration(warning_s)} unless you"
                    " press a key or run something; its files are kept"
                )
                self.say(text)
                await asyncio.to_thread(warn_terminals, self.container, text)
            elif idle_s >= limit_s:
                self.end(TIMED_OUT, f"it was idle for {spell_duration(limit_s)}", "timed_out")

    async def _note_changed_files(self) -> None:
        assert self.container is not None, self.id
        tops = [self._home.path, *self._parts.allocations.uppers_of(self.allocation)]
        clock = self._parts.clock
        changed_at_s = await asyncio.to_thread(newest_change_s, self.container, tops, clock)
        age_s = clock.wall_us() / 1e6 - changed_at_s
        self._used_at_s = max(self._used_at_s, time.monotonic() - age_s)

    async def _keep_saving(self) -> None:
        told = ""
        while True:
            saver = self._files.saver if self._files else None
            await asyncio.sleep(saver.pause_s if saver else SAVE_EVERY_S)
            problem = await self._save_files()
            if problem and problem != told:
                self.notify(problem)
            told = problem

    async def _save_on_request(self) -> str:
        """Save the files as they are now, or wait for the last save of a run that ends."""
        await self.started.wait()
        if self.ending is None:
            for volume in self._volumes():
                try:
                    await volume.commit()
                except (Error, OSError) as error:
                    self.notify(f"others do not see your changes in {volume.mount.path}: {error}")
            return await self._save_files(is_awaited=True)
        await self.gone.wait()
        return status.problem if (status := self._home.saved().status) else ""

    async def _save_files(self, *, is_awaited: bool = False) -> str:
        """Save the home and the root's changes, and return what went wrong, if anything."""
        if (files := self._files) is None:
            return ""
        try:
            async with self._saving:
                with storage_errors():
                    text = await files.store_files(is_last=False, is_awaited=is_awaited)
        except (Error, OSError) as error:
            text = error.text if isinstance(error, Error) else str(error)
        if text:
            self._parts.pending.note_failed(files.subject, ConflictError(text))
        else:
            self._parts.pending.note_saved(files.subject.key)
        return text and f"{NOT_SAVED}: {text}"

    async def _end_programs(self) -> None:
        """Give the borrowers the same grace period, while the network and the volumes work."""
        for borrower in self.borrowers:
            borrower.stop("cancelled", f"its {self.title} has stopped", within_s=self.grace_s)
        # A command must get its signal before hostctl passes its own on, which is then dropped.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SIGNAL_BORROWERS_S):
                for is_signalled in list(self.borrowers.values()):
                    await is_signalled.wait()
        await super()._end_programs()

    async def _finish(self) -> str:
        """End the borrowers, which write to the same files, and save for the last time."""
        for borrower in list(self.borrowers):
            borrower.stop("cancelled", f"its {self.title} has stopped", within_s=self.grace_s)
            await borrower.gone.wait()
        if self._placed is None or self.allocation.root is None:
            return ""
        with contextlib.suppress(TimeoutError):
            await self.allocation.stop()
        self.allocation.release()
        await self.allocation.wait_evicted()
        files = self._files or await self._record_files(())
        with self._kind.homes.copying(self._home):
            attachments = self._parts.allocations.attachments
            refused = [] if attachments is None else await attachments.detach(self.id)
            if await self._parts.pending.finish(files, partial(self._save_at_last, files)) is None:
                await finish_in_thread(files.record.remove)
        pending = self._parts.pending
        failed = [e for e in pending.of_container(self.id) if e.subject not in pending.under_way()]
        return "; ".join((*{f"{NOT_SAVED}: {each.problem}" for each in failed}, *refused))

    async def _save_at_last(self, files: WorkspaceFiles) -> None:
        async with self._saving:
            problem = await files.store_files(is_last=True)
        try:
            async with asyncio.timeout(PUBLISH_TIMEOUT_S):
                await self._kind.homes.publish(self._home)
        except TimeoutError:
            if not problem:
                raise errors.TimeoutError("they are on their way to other hosts") from None
        if problem:
            raise ConflictError(problem)
