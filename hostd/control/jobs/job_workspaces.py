"""``hostctl job open``: a workspace with a task's files, whose changes go back to the job.

The workspace begins with one layer that has the job's code and the task's files. At a rerun it is
stopped, and what differs from that layer is put into the job's own layers. The code of a
job from a workspace includes that workspace's packages and home.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from hostd.agent.functions.function_spec import OUTPUT_TARGET
from hostd.clock import Clock
from hostd.control.jobs.ignored_files import IgnoredFiles, ignored_paths, without_ignored
from hostd.control.jobs.job_views import Found, refuse_unbuilt
from hostd.control.jobs.jobs import refuse_call
from hostd.control.storage.saves import FIX, lacks_last_files, unsaved_of_job, unsaved_text
from hostd.control.work.placer import Placer
from hostd.control.work.workspaces import WorkspaceControl
from hostd.errors import ConflictError, InvalidError, NotFoundError
from hostd.fs import FileSystem, ImageStore, Node, Tree
from hostd.fs.saving.updates import stacked
from hostd.fs.tree import directory
from hostd.fs.versions.compare import changed_files
from hostd.fs.versions.patching import view_of, whole_tree
from hostd.fs.volumes import changes_between
from hostd.ids import ImageId, new_id
from hostd.jobs.job import ENDED, Job
from hostd.jobs.mending import (
    OF_SESSIONS,
    OUTPUT_IN_WORKSPACE,
    Mend,
    Places,
    for_workspace,
    named_changes,
    only_below,
    sort_changes,
    split_by_layer,
    without_paths,
)
from hostd.jobs.not_results import not_kept_of_home, not_results
from hostd.jobs.rescue_editor import with_editor
from hostd.jobs.sweeps import program_of_task
from hostd.model import HostMount, Identity, ImageConfig, VolumeMount
from hostd.model.jobs import GIT_PATHS_MAX, GitState
from hostd.model.workspaces import WorkspaceInfo, WorkspaceRequest
from hostd.peer.storage.copies import Copies
from hostd.store import Sealer, Store
from hostd.store.files.workspaces import WorkspaceRow
from hostd.store.work.job_actions import Revision, TaskFiles
from hostd.store.work.job_records import JobRow
from hostd.store.work.job_workspaces import OpenedTask, OpenJob

Opened = tuple[OpenedTask, WorkspaceRow]


async def check_volumes_exist(store: Store, found: Found) -> None:
    """Refuse at once what could not start, because a volume of the job is gone."""
    for mount in (each for each in found.row.program.mounts if isinstance(each, VolumeMount)):
        if not await store.objects.find(mount.volume_id):
            raise NotFoundError(
                f"the volume that {found.title} had at {mount.path} has been deleted",
                hint=f"hostctl volume undelete {mount.volume_id} brings it back for a day;"
                f" hostctl job get {found.id} fetches the job's own files",
            )


@dataclass(frozen=True)
class JobWorkspaces:
    """Opens ended tasks in workspaces, and takes their changes back."""

    store: Store
    clock: Clock
    sealer: Sealer
    images: ImageStore
    fs: FileSystem
    copies: Copies
    placer: Placer
    workspaces: WorkspaceControl

    async def open(self, found: Found, who: Identity) -> WorkspaceInfo:
        """Create the workspace of an ended task without starting it, or return the one it has."""
        position, attempts = await self._ended_task(found)
        row = found.row
        for _, workspace in await self.of(found, who.name):
            return await self.workspaces.info_of(workspace.id)
        if lacks_last_files(unsaved := await unsaved_of_job(self.store, row.id, position)):
            raise ConflictError(unsaved_text(unsaved), hint=FIX)
        await check_volumes_exist(self.store, found)
        request = self._request(found, position, attempts)
        is_owner = who.name == row.owner
        if row.program.workspace and is_owner:
            request = replace(request, has_home_of_job=True)
        self.placer.check_workspace(who.name, request)
        await self.workspaces.registration.builder.replication.wait(row.layers[-1])
        layer = await self._code(row.layers)
        if not is_owner:
            layer = without_ignored(layer, ignored_paths(row.program))
        ranks = await self.store.jobs.files_by_rank(row.id, position)
        for files in reversed(ranks.values()):  # Those of rank 0 lie on top.
            written = await self._tree(files)
            if not is_owner:  # What the task wrote elsewhere in its home is private.
                config = self.images.manifest(files).config
                results = config.workdir, config.env["HOSTD_OUTPUT"]
                written = only_below(written, map(os.fsencode, results))
                written = await IgnoredFiles(self.images, self.fs).saved_for_reader(row, written)
            layer = await self._stacked(written, layer, row.layers[-1:])
        layer = for_workspace(layer, os.fsencode(self._config(row, ranks).env["HOSTD_OUTPUT"]))
        await self.fs.have_index(row.layers[-1])
        image = await asyncio.to_thread(view_of, self.images, row.layers[-1])
        layer = await asyncio.to_thread(with_editor, layer, image.tree)
        command = OpenJob(
            at_us=self.clock.wall_us(),
            id=new_id("ws"),
            owner=who.name,
            user_id=who.user_id,
            request=request,
            job_id=row.id,
            position=position,
            attempts=attempts,
            files=await self._saved(layer, ImageConfig()),
        )
        await self.store.propose(command)
        return await self.workspaces.info_of(command.id)

    async def _ended_task(self, found: Found) -> tuple[int, int]:
        """Return the index of the task that is meant, and how many attempts it has had."""
        refuse_call(found, "open")
        refuse_unbuilt(found, "hostctl job open")
        row = found.row
        if row.terms.is_as_user:
            raise ConflictError(
                f"{found.title} came from sbatch, so its files are in {row.program.directory}",
                hint="mend them there; hostctl job rerun then starts it again",
            )
        job = Job(row, await self.store.jobs.tasks([row.id]))
        if row.terms.array and found.position is None:
            failed = (index for index, task in job.tasks.items() if task.state == "failed")
            raise InvalidError(
                f"{found.title} is an array, and each of its tasks has files of its own",
                hint=f"name one: {row.task_id(next(failed, job.array.indexes[0]))}",
            )
        task = job.task(position := found.position or 0)
        if task.state not in ENDED:
            enter = f"hostctl ssh {found.id} enters it as it runs; " * (task.state == "running")
            raise ConflictError(
                f"{found.title} has not ended, so its files may still change",
                hint=f"{enter}after hostctl job cancel {found.id} it can be opened",
            )
        return position, task.attempts

    def _request(self, found: Found, position: int, attempts: int) -> WorkspaceRequest:
        row = found.row.of_task(position)
        env = {
            **program_of_task(row.program, position).env,
            "HOSTD_OUTPUT": OUTPUT_IN_WORKSPACE,
            "HOSTD_JOB_ID": row.id,
            "HOSTD_JOB_NAME": row.name,
            "HOSTD_ATTEMPT": str(attempts + 1),
            **({"HOSTD_ARRAY_INDEX": str(position)} if row.terms.array else {}),
            **row.program.due_variables(),
        }
        stem = re.sub(r"[^a-z0-9]+", "-", row.name.lower()).strip("-")[:22].rstrip("-") or "job"
        needs_its_hosts = any(isinstance(each, HostMount) for each in row.program.mounts)
        return WorkspaceRequest(
            name=f"{stem}-{row.id[-6:]}" + (f"-{position}" if row.terms.array else ""),
            image_id=row.layers[-1],
            environment=row.environment,
            hosts=list(row.terms.hosts) if needs_its_hosts else [],
            labels=dict(row.terms.labels) if needs_its_hosts else {},
            secrets=[*row.program.secrets, self.sealer.seal_text(env)],
            mounts=list(row.program.mounts),
            directory=row.program.directory,
        )

    async def of(self, found: Found, who: str) -> list[Opened]:
        """Return the workspaces in which a job or task is open.

        Raises:
            ConflictError: one is somebody else's, or the task has run since it was opened.
        """
        opened = []
        for link in await self.store.job_workspaces.of(found.row.id, found.position):
            workspace = await self.store.workspaces.get(link.workspace_id)
            task = await self.store.jobs.task(link.job_id, link.position)
            if workspace is None:
                continue
            if workspace.owner != who:
                raise ConflictError(
                    f"{workspace.owner} has {found.title} open in workspace {workspace.name}",
                    hint=f"{workspace.owner} can rerun the job, or delete that workspace",
                )
            if link.attempts != (task.status.attempts if task is not None else 0):
                raise ConflictError(
                    f"{found.title} has run again since workspace {workspace.name} got its files",
                    hint=f"copy what you need, then hostctl workspace delete {workspace.name}",
                )
            opened.append((link, workspace))
        return opened

    async def mended(
        self, row: JobRow, revision: Revision, opened: Opened, as_code: Sequence[str]
    ) -> tuple[Revision, list[str]]:
        """Stop a workspace, and return a revision that has its changes, with notes on them."""
        link, workspace = opened
        await self.workspaces.stop(workspace, "its job runs on")
        workspace = await self.store.workspaces.get(workspace.id) or workspace
        if not workspace.is_saved_whole or workspace.saved.root is None:
            raise ConflictError(
                f"the last changes in workspace {workspace.name} are not saved in the cluster yet",
                hint="try again in a minute; hostctl workspace list says why it has stopped",
            )
        before, after = await self._tree(link.files), await self._tree(workspace.saved.root)
        changes = await asyncio.to_thread(changes_between, before, after) or directory()
        ranks = await self.store.jobs.files_by_rank(row.id, link.position)
        trees = {rank: await self._tree(layer) for rank, layer in ranks.items()}
        code, written = await self._code(revision.layers), directory()
        for tree in reversed(trees.values()):
            written = await self._stacked(tree, written, revision.layers)
        config = self._config(row, ranks)
        top = Tree(before).lookup(os.fsencode(config.workdir)) or directory()
        output = os.fsencode(config.env["HOSTD_OUTPUT"])
        chosen = frozenset(
            os.fsencode(os.path.normpath(os.path.join(config.workdir, each))) for each in as_code
        )
        home = config.env.get("HOME", "")
        if home:
            unsaved = not_results(row.program.env, home, config.workdir)
            unsaved += not_kept_of_home(home, config.workdir)
            unsaved += [os.path.join(home, each) for each in OF_SESSIONS]
            changes = without_paths(changes, map(os.fsencode, unsaved))
        await self.fs.have_index(row.layers[-1])
        image = await asyncio.to_thread(view_of, self.images, row.layers[-1])
        places = Places(
            os.fsencode(config.workdir),
            output,
            top.uid,
            top.gid,
            chosen,
            home=os.fsencode(home),
            image=image.tree,
        )
        mend = await asyncio.to_thread(sort_changes, changes, code, written, places)
        _check_taken(mend, chosen)
        if mend.code is not None:
            new = await self._stacked(mend.code, code, revision.layers[-1:])
            git = _with_changes(revision.program.git, code, new, places.directory)
            revision = replace(
                revision,
                layers=await self._with_mended_code(revision.layers, mend.code),
                program=replace(revision.program, git=git),
            )
        for rank, tree in (trees or {0: directory()}).items() if mend.files is not None else ():
            assert mend.files is not None
            layer = await self._saved(
                await self._stacked(mend.files, tree, revision.layers), config
            )
            files = (*revision.files, TaskFiles(link.position, rank, layer))
            revision = replace(revision, files=files)
        parts = [what for what, part in zip(("code", "saved files"), mend, strict=True) if part]
        taken = f"its changes to the job's {' and '.join(parts)} are taken over"
        return revision, [
            f"workspace {workspace.name} is deleted, and {taken if parts else 'had no changes'};"
            f" hostctl workspace restore {workspace.name} brings it back for a day",
            *_notes(mend, places, row.task_id(link.position) if row.terms.array else ""),
        ]

    async def close(self, opened: Opened) -> None:
        """Delete a workspace whose changes the job has."""
        await self.workspaces.mark(opened[1], is_deleted=True)

    def _config(self, row: JobRow, ranks: Mapping[int, ImageId]) -> ImageConfig:
        """Return the configuration of a task's files, which names their directories."""
        config = ImageConfig(workdir=row.program.directory, env={"HOSTD_OUTPUT": OUTPUT_TARGET})
        if ranks:
            config = self.images.manifest(next(iter(ranks.values()))).config
        if row.program.workspace:
            config = replace(config, env={"HOME": row.program.env["HOME"], **config.env})
        return config

    async def _code(self, layers: tuple[ImageId, ...]) -> Node:
        """Return all of a job's layers above its image as one."""
        *upper, lowest, image = layers
        code = await self._tree(lowest)
        for layer in reversed(upper):
            code = await self._stacked(await self._tree(layer), code, (image,))
        return code

    async def _with_mended_code(
        self, layers: tuple[ImageId, ...], changes: Node
    ) -> tuple[ImageId, ...]:
        """Return a job's layers with changes to its code.

        Changes to the files of a job's workspace go into a layer of that workspace. In the top
        layer, they would hide the newer files that a later ``job rerun --code`` brings.
        """
        top = await self._tree(layers[0])
        below = layers[1:]
        if len(below) > 1:
            changes, of_workspace = split_by_layer(changes, top)
            mended = await self._stacked(of_workspace, await self._tree(below[0]), below[1:])
            below = (await self._saved(mended, ImageConfig()), *below[1:])
        return await self._saved(await self._stacked(changes, top, below), ImageConfig()), *below

    async def _tree(self, layer: ImageId) -> Node:
        """Return the root of a layer, with every file as one blob."""
        await self.fs.have_index(layer)
        if self.images.manifest(layer).patches:
            await self.fs.have_pieces(layer)
        return (await asyncio.to_thread(whole_tree, self.images, layer, sync=True)).root

    async def _stacked(self, changes: Node, layer: Node, below: tuple[ImageId, ...]) -> Node:
        for image in below:
            await self.fs.have_index(image)
        return await asyncio.to_thread(
            lambda: stacked(changes, layer, [self.images.open_index(each) for each in below])
        )

    async def _saved(self, root: Node, config: ImageConfig) -> ImageId:
        layer = await asyncio.to_thread(self.images.save, Tree(root), config)
        await self.copies.secure(images=[layer])
        return layer


def _check_taken(mend: Mend, as_code: frozenset[bytes]) -> None:
    for path in sorted(as_code):
        if mend.code is None or Tree(mend.code).lookup(path) is None:
            raise InvalidError(
                f"--as-code {os.fsdecode(path)} is not new in the workspace, or lies among the"
                " files that the task has written",
                hint="name a path below the job's working directory; nothing was rerun",
            )


def _notes(mend: Mend, places: Places, task_id: str) -> list[str]:
    """Say where each change goes, so that what a trial run has left cannot go along unseen."""
    notes = []
    if mend.code is not None:
        who = "every task gets" if task_id else "the job and its replays get"
        notes.append(f"{who} these changes as code: {named_changes(mend.code, places)}")
    if mend.files is not None:
        who = f"only task {task_id}" if task_id else "the job"
        notes.append(f"{who} goes on from these saved files: {named_changes(mend.files, places)}")
    return notes


def _with_changes(git: GitState | None, old: Node, new: Node, top: bytes) -> GitState | None:
    """Count the mended files among those that differ from the commit."""
    if git is None:
        return None
    changes = changed_files(Tree(old).lookup(top), Tree(new).lookup(top))
    paths = (each.path[1:].decode(errors="backslashreplace") for each in changes)
    more = [path for path in paths if path not in git.changed]
    changed = (*git.changed, *more)[:GIT_PATHS_MAX]
    return replace(git, changed=changed, changed_count=git.changed_count + len(more))
