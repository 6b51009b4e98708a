"""Lays out the tree of one item, and notes what the source lacks of it."""

from __future__ import annotations

import io
import json
import os
import stat
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import BinaryIO

import msgspec
import zstandard

from hostd.agent.logs import holder
from hostd.control.jobs.job_files import SHARED, SavedLayers
from hostd.errors import BlobError, NotFoundError
from hostd.export.catalog import Item
from hostd.export.snapshot import Snapshot
from hostd.fs import Node, Tree
from hostd.fs.tree import blob_file, directory, merge_layer, small_file
from hostd.fs.versions.patching import tree_with_pieces
from hostd.ids import ImageId
from hostd.model import LogLine
from hostd.runtime.logs.segments import SegmentedLog, find_logs
from hostd.shared.file_names import unspell
from hostd.shared.units import spell_moment
from hostd.store.files.live_volumes import LiveRow
from hostd.store.work.job_logs import SavedLog
from hostd.store.work.job_records import JobAttemptRow, JobRow

_decode_line = msgspec.json.Decoder(LogLine).decode


@dataclass
class Folder:
    """The files of one item."""

    root: Node = field(default_factory=directory)
    generated: dict[Node, Callable[[BinaryIO], None]] = field(default_factory=dict)
    """The functions that write those files whose bytes are not stored as they are."""
    lacks: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def add(self, path: str, node: Node) -> None:
        """Put a node at a path as the API spells it, and make the directories above it."""
        *above, name = unspell(path).split(b"/")
        parent = self.root
        for step in above:
            parent = parent.children.setdefault(step, directory())
        parent.children[name] = node

    @contextmanager
    def part(self, what: str) -> Iterator[None]:
        """Note it if the block finds no index, so that the other parts are still exported."""
        try:
            yield
        except (BlobError, NotFoundError) as error:
            self.lacks.append(f"{what}: {error}")


class Folders:
    """Makes the folders of a snapshot's items."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._real_paths: dict[tuple[ImageId, bytes], bytes] = {}

    async def of(self, item: Item) -> Folder:
        """Return an item's folder. It can be read until the next call."""
        snapshot, folder = self._snapshot, Folder()
        snapshot.forget_indexes()
        if item.kind == "job":
            await self._add_job(folder, item)
        elif item.kind == "workspace":
            await self._add_workspace(folder, item)
        elif item.kind == "call":
            for each in await snapshot.artifacts.of_call(item.id):
                blob = await snapshot.artifacts.blob(item.id, each.path)
                mtime_ns = each.created_at_us * 1_000
                folder.add(each.path, blob_file(blob, each.size_bytes, mtime_ns=mtime_ns))
        else:
            if item.image:
                with folder.part("all files"):
                    folder.root = await snapshot.root_of(ImageId(item.image))
            self._note_live(folder, await snapshot.live_volumes.get(item.id))
        folder.lacks += [each.state.text for each in await snapshot.saves.all(item.id)]
        return folder

    def _note_live(self, folder: Folder, live: LiveRow | None) -> None:
        if live is not None and not live.is_saved:
            self._note_in_use(
                folder, live.saved_at_us, f"live-volumes/{live.id}.{live.epoch}/files"
            )

    def _note_in_use(self, folder: Folder, saved_at_us: int, path: str) -> None:
        moment = spell_moment(saved_at_us / 1e6) if saved_at_us else "its start"
        if found := self._on_hosts(path):
            folder.lacks.append(f"changes after {moment}: they are plain files in {found[0]}")
        else:
            folder.notes.append(f"it was in use, and has its changes up to {moment}")

    def _on_hosts(self, path: str) -> list[Path]:
        return [top / path for top in self._snapshot.sources.data_dirs if (top / path).exists()]

    async def _add_workspace(self, folder: Folder, item: Item) -> None:
        row = await self._snapshot.workspaces.get(item.id)
        assert row is not None, item
        for name, image in (("home", row.saved.home), ("system", row.saved.root)):
            if image is not None:
                with folder.part(name):
                    folder.add(name, await self._snapshot.root_of(image))
        if not row.is_saved_whole:
            self._note_in_use(folder, row.saved.as_of_us, f"workspaces/{row.id}.{row.moves}/home")

    async def _add_job(self, folder: Folder, item: Item) -> None:
        snapshot = self._snapshot
        job = await snapshot.jobs.get(item.id)
        assert job is not None, item
        attempts = await snapshot.jobs.attempts(job.id, limit=-1)
        folder.add("job.json", small_file(_record_of(job, attempts)))
        saved = await snapshot.job_files.saved_layers(job, None)
        await self._add_files(folder, "files", job, saved)
        with folder.part("code"):
            if (code := await self._code_of(job, saved)) is not None:
                folder.add("code", code)
        await self._add_logs(folder, job, attempts)
        await self._add_earlier_attempts(folder, job, attempts)
        if any(not each.ended_at_us for each in attempts):
            folder.notes.append("it was running, and has the files of its last save")
        self._note_live(folder, await snapshot.live_volumes.of_job(job.id))

    async def _add_earlier_attempts(
        self, folder: Folder, job: JobRow, attempts: list[JobAttemptRow]
    ) -> None:
        last = {each.position: each.number for each in attempts}
        positions: dict[int, set[int]] = {}
        for each in await self._snapshot.attempt_files.of(job.id, None):
            if each.number < last[each.position] or each.before_reboot:
                positions.setdefault(each.number, {SHARED}).add(each.position)
        for number, wanted in positions.items():
            with folder.part(top := f"attempts/{number}"):
                saved = await self._snapshot.job_files.layers_of_attempt(job, None, number)
                await self._add_files(folder, top, job, {k: saved[k] for k in wanted & set(saved)})

    async def _add_files(self, folder: Folder, top: str, job: JobRow, saved: SavedLayers) -> None:
        readable: SavedLayers = {}
        for position, layers in saved.items():  # One lost task must not cost the whole array.
            with folder.part(f"{top}/{position}" if job.terms.array and position >= 0 else top):
                for layer in layers.values():
                    await self._snapshot.have_index(layer)
                readable[position] = layers
        with folder.part(top):
            files = self._snapshot.job_files
            for each in await files.entries(job, None, saved=readable, with_home=True):
                folder.add(f"{top}/{each.path}", each.node.replace(children={}))

    async def _code_of(self, job: JobRow, saved: SavedLayers) -> Node | None:
        """Return the working directory as it was submitted, without the image's own files."""
        if job.program.slurm is not None and job.terms.is_as_user:
            script = json.loads(job.program.slurm.wishes.launch).get("script")
            if isinstance(script, str):
                return directory(children={b"script": small_file(os.fsencode(script), 0o755)})
        if SHARED in saved:
            return await self._snapshot.root_of(saved[SHARED][0])
        if len(job.layers) <= 1:
            return None
        tree = Tree()
        for layer in reversed(job.layers[:-1]):
            await self._snapshot.have_index(layer)
            tree = merge_layer(tree, tree_with_pieces(self._snapshot.images, layer))
        path = os.fsencode(job.program.directory)
        return tree.lookup(tree.resolve(path)) or tree.lookup(
            await self._real(job.layers[-1], path)
        )

    async def _real(self, image: ImageId, path: bytes) -> bytes:
        """Follow the links of an image, as the submission has. The image may be gone by now."""
        if (image, path) not in self._real_paths:
            self._real_paths[image, path] = path
            with suppress(BlobError):
                tree = Tree(await self._snapshot.root_of(image))
                self._real_paths[image, path] = tree.resolve(path)
        return self._real_paths[image, path]

    async def _add_logs(self, folder: Folder, job: JobRow, attempts: list[JobAttemptRow]) -> None:
        logs = await self._snapshot.job_logs.of_job(
            job.id, position=None, rank=None, container_id=""
        )
        saved = {each.container_id: each.saved for each in logs}
        on_hosts = self._logs_on_hosts(job)
        for each in attempts:
            task = f"task-{each.position}-" if job.terms.array else ""
            rank = f"-rank-{each.rank}" if job.terms.nodes > 1 else ""
            path = f"logs/{task}attempt-{each.number}{rank}.log"
            node = Node(mode=stat.S_IFREG | 0o644, mtime_ns=each.ended_at_us * 1_000)
            if (log := saved.get(each.container_id)) is not None:
                folder.generated[node] = partial(self._write_saved_log, log)
            elif found := on_hosts.get(each.container_id):
                folder.generated[node] = partial(_write_host_log, found)
            elif each.began_at_us:
                folder.notes.append(f"{path} is missing, because that log had not been saved")
            if node in folder.generated:
                folder.add(path, node)

    def _logs_on_hosts(self, job: JobRow) -> dict[str, SegmentedLog]:
        """Return the longest log that the given data directories have of each container."""
        places = self._on_hosts(f"logs/{job.app_id}") + self._on_hosts(holder.DIRECTORY)
        found = [files for place in places for _, files in find_logs(place)]
        return {files.path.stem: files for files in sorted(found, key=lambda each: each.size)}

    def _write_saved_log(self, log: SavedLog, target: BinaryIO) -> None:
        with tempfile.TemporaryFile(dir=self._snapshot.scratch) as packed:
            packed.write(log.content)
            if log.blob is not None:
                self._snapshot.sources.copy(log.blob, None, packed)
            packed.seek(0)
            lines = zstandard.ZstdDecompressor().stream_reader(packed, closefd=False)
            _write_lines(io.BufferedReader(lines), target)


def _write_host_log(files: SegmentedLog, target: BinaryIO) -> None:
    for block in files.content():
        _write_lines(io.BytesIO(block), target)


def _write_lines(lines: Iterable[bytes], target: BinaryIO) -> None:
    for line in lines:
        try:
            target.write(f"{_decode_line(line).text}\n".encode())
        except msgspec.DecodeError, UnicodeDecodeError:  # A crash has cut the line short.
            target.write(line)


def _record_of(job: JobRow, attempts: list[JobAttemptRow]) -> bytes:
    """Describe a job. The values of its variables are left out, since they may be credentials."""
    of_attempt = (
        "position",
        "number",
        "rank",
        "began_at_us",
        "ended_at_us",
        "outcome",
        "exit_status",
    )
    record = {
        "id": job.id,
        "name": job.name,
        "owner": job.owner,
        "state": job.status.state,
        "submitted_at_us": job.submitted_at_us,
        "command": job.program.command,
        "directory": job.program.directory,
        "env": sorted(job.program.env),
        "image_id": job.terms.image_id,
        "array": job.terms.array,
        "each": job.program.each,
        "git": job.program.git,
        "attempts": [{name: getattr(each, name) for name in of_attempt} for each in attempts],
    }
    return msgspec.json.format(msgspec.json.encode(record)) + b"\n"
