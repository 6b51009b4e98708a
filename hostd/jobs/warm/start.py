"""The start of one attempt as a copy of a template (``runtime/TEMPLATES.md``).

    mount the job's files, read its program, unmount -> find or load the template -> fork

The program is read first because it decides on the template, whose files lie in the copy's root.
"""

from __future__ import annotations

import json
import os
import posixpath
import stat
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from hostd.agent.functions import template_files
from hostd.agent.functions.blueprint import Blueprint, UnfitError
from hostd.agent.functions.function_spec import HOME, IO_TARGET, OUTPUT_TARGET
from hostd.agent.functions.template_files import Stamp
from hostd.agent.functions.templates import Templates
from hostd.errors import ContainerStartError
from hostd.ids import ContainerId, ImageId, now_us
from hostd.jobs.container_spec import PATH_FILE, PATH_FILE_TEXT, prepare_root
from hostd.jobs.sweeps import VARIABLE_PREFIX
from hostd.jobs.warm.container_files import ContainerFiles
from hostd.jobs.warm.fitness import Fitness, ImportReport
from hostd.jobs.warm.plan import Plan, make_plan
from hostd.runtime.adoption import KeptContainer
from hostd.runtime.allocation import Allocation, Setup, Workload
from hostd.runtime.attachments import Attached
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.oci import rootfs
from hostd.runtime.oci.account_spec import as_account
from hostd.runtime.spec import LIB_TARGET, BindMount, ContainerSpec
from hostd.store.work.job_records import JobRow

if TYPE_CHECKING:
    from hostd.fs import ImageStore, IndexReader, RootFS

OWN_VARIABLES = (
    *("HOSTD_JOB_ID", "HOSTD_JOB_NAME", "HOSTD_APP_ID", "HOSTD_FUNCTION", "HOSTD_ATTEMPT"),
    *("HOSTD_ARRAY_INDEX", "HOSTD_CONTAINER_ID", "HOSTD_TOKEN"),
    *("HOSTD_DUE_TIME", "HOSTD_DUE_DATE"),
)
"""They differ between the copies of one template, which has none of them."""
GPU_VARIABLE = "NVIDIA_VISIBLE_DEVICES"
SITE_DIRECTORY = f"{LIB_TARGET}/hostd/runner/warm_site"
LOAD_TIMEOUT_S = 600.0
"""For the imports, unless the job's time limit is shorter; an image may have to be fetched."""
OUTPUT_BYTES_MAX = 64 * 1024
"""What the imports may print. It is kept, and repeated in the log of each copy."""


class _Surveyed(Exception):
    """Ends a start as soon as its root and mounts were read."""


class _Survey(Workload):
    """Looks at a container's files, and starts nothing."""

    def __init__(self, look: Callable[[Path, Attached], None]) -> None:
        self._look = look

    async def make_spec(self, root: RootFS, attached: Attached) -> ContainerSpec:
        await finish_in_thread(lambda: self._look(root.path, attached))
        raise _Surveyed


class WarmStart(Blueprint):
    """One attempt's request for a template. That of the first also holds the template's results."""

    gpu_refusal = "its imports begin to use CUDA, which a forked process could not go on with"

    def __init__(
        self,
        job: JobRow,
        setup: Setup,
        attempt: Workload,
        plain_spec: Callable[[Path, Attached], ContainerSpec],
        images: ImageStore,
    ) -> None:
        """Prepare the start.

        Args:
            setup, attempt: those of the ordinary start.
            plain_spec: returns the ordinary container for a root, which it does not change.
        """
        self.template: KeptContainer | None = None
        """Of which the attempt has become a copy."""
        self.setup = replace(setup, layers=setup.layers[-1:], joins_links=False)
        self.has_gpu = bool(job.terms.gpu)
        self.load_timeout_s = min(LOAD_TIMEOUT_S, job.terms.time_s)
        self._job = job
        self._own_setup = setup
        self._attempt = attempt
        self._plain_spec = plain_spec
        self._images = images
        self._plan: Plan
        self._gpu_memory_mib = 0
        self._fitness: Fitness
        self._lines: list[tuple[str, bytes]] = []
        self._output_bytes = 0

    async def start(self, allocation: Allocation, templates: Templates) -> bool:
        """Start the attempt as a copy. False: its log says why not, and nothing of it was made."""
        self._gpu_memory_mib = allocation.held.gpu_memory_mib
        self.objection = templates.objection or objection(self._job)
        if not self.objection:
            try:
                await allocation.start(replace(self._own_setup, function=None), _Survey(self._read))
            except _Surveyed:
                pass
            except (ContainerStartError, OSError) as error:
                self.objection = error.text if isinstance(error, UnfitError) else str(error)
            await allocation.reset()
        return await templates.start_copy(allocation, self, self._attempt) is not None

    def _read(self, root: Path, attached: Attached) -> None:
        spec, job = self._plain_spec(root, attached), self._job
        plan = self._plan = make_plan(spec)
        self.arguments = plan.command.arguments
        self.key = (
            (job.owner, attached.account, replace(self.setup, function=None)),
            (plan.command.words, plan.own_directories, [each.statement for each in plan.imports]),
            (spec.cwd, _shared(spec.env), spec.cpu, spec.memory_limit_bytes),
            (self.has_gpu, self._gpu_memory_mib, self._path_file()),
        )

    def _own_layers(self) -> list[IndexReader]:
        return [self._images.open_index(each) for each in self._own_setup.layers[:-1]]

    def _path_file(self) -> str:
        """Return where the job's layer has hostd's ``.pth`` file; empty if it has none."""
        layer = self._images.open_index(self._job.layers[0])
        directories = [("", layer.root_nid)]
        for directory, nid in directories:
            for name, child, kind in layer.readdir(nid):
                path = f"{directory}/{os.fsdecode(name)}"
                if name == PATH_FILE.encode() and directory.endswith("-packages"):
                    return path
                if kind == stat.S_IFDIR and path != self._job.program.directory:
                    directories.append((path, child))
        return ""

    # --- the template ----------------------------------------------------------------------------

    def template_spec(
        self, sponsor: ContainerId, root: Path, attached: Attached, io: Path
    ) -> ContainerSpec:
        """Return the job's container without its files, arguments, identity and credential."""
        spec, plan = as_account(self._plain_spec(root, attached), attached.account), self._plan
        prepare_root(spec)
        placed = {self._path_file(): PATH_FILE_TEXT}
        if plan.script and not ContainerFiles(spec).mount_of(plan.script):
            placed[plan.script] = b""  # The interpreter takes sys.path[0] from where it lies.
        placed.pop("", None)
        with rootfs.opened(root) as root_fd:
            for path, content in placed.items():
                rootfs.place(root_fd, path, content)
        # The copies bring these directories themselves, or make them as ordinary jobs do.
        own = [each for each in (spec.cwd, OUTPUT_TARGET) if each not in ("/", HOME)]
        return replace(
            spec,
            args=plan.command.words,
            env={**_shared(spec.env), "PYTHONPATH": f"{SITE_DIRECTORY}:{spec.env['PYTHONPATH']}"},
            mounts=[*spec.mounts, BindMount(source=io, target=IO_TARGET)],
            placed=[*spec.placed, *placed, *own],
            is_held=False,
        )

    async def request(self) -> Sequence[bytes]:
        """Return what ``runner/script_template.py`` must know."""
        plan, program = self._plan, self._job.program
        request = {
            "command": plan.command.words,
            "arguments": plan.command.arguments,
            "script": plan.script,
            "imports": [each[:3] for each in plan.imports],
            "own_directories": plan.own_directories,
            "own_variables": [*_own_variables(program.env), *[GPU_VARIABLE] * self.has_gpu],
            "kept_directories": [
                program.directory,
                OUTPUT_TARGET,
                *(each.path for each in program.mounts),
            ],
        }
        return [json.dumps(request).encode()]

    def keeps_line(self, stream: str, text: bytes) -> bool:
        """Keep what the imports print, for the logs of the copies."""
        self._output_bytes += len(text) + 1
        if self._output_bytes <= OUTPUT_BYTES_MAX:
            self._lines.append((stream, text))
        return True

    def take_report(
        self, report: bytes, opened: Mapping[str, Stamp], spec: ContainerSpec
    ) -> Mapping[str, Stamp]:
        """Keep the report. Return the stamps of all that the imports have looked at in mounts."""
        if self._output_bytes > OUTPUT_BYTES_MAX:
            raise ContainerStartError(f"its imports print more than {OUTPUT_BYTES_MAX // 1024} KiB")
        try:
            found = ImportReport(**json.loads(report))  # msgspec refuses lone surrogates.
            found = msgspec.convert(msgspec.structs.asdict(found), ImportReport)
        except (ValueError, TypeError, RecursionError) as error:
            raise ContainerStartError(f"the template's report cannot be read: {error}") from None
        plan, files = self._plan, ContainerFiles(spec)
        self._fitness = Fitness(found, plan.script)
        if written := self._first_written(spec, files):
            raise ContainerStartError(f"its imports write {written}, which each job must do itself")
        listed = found.listed | (set(found.search_path) - set(plan.own_directories))
        paths = {*found.paths, *listed} | {
            path
            for path, stamp in opened.items()
            if isinstance(stamp, tuple) and "/__pycache__/" not in path
        }
        targets = {each.path for each in self._job.program.mounts}
        sources = {target: source for target, source in files.mounts.items() if target in targets}
        return template_files.stamps_in(sources, paths - {plan.script}, listed)

    def _first_written(self, spec: ContainerSpec, files: ContainerFiles) -> str:
        """Return something that the imports have made where a job's results are saved."""
        made = {*spec.placed, *files.mounts}
        for directory in (spec.cwd, OUTPUT_TARGET):
            for name in set(files.names(directory)) - self._names_in_image(directory):
                path = posixpath.join(directory, name)
                if not any(f"{each}/".startswith(f"{path}/") for each in made):
                    return path
        return ""

    def _names_in_image(self, directory: str) -> set[str]:
        image = self._images.open_index(self.setup.layers[0])
        nid = image.resolve(os.fsencode(directory))
        if nid is None or not stat.S_ISDIR(image.stat(nid).mode):
            return set()
        return {os.fsdecode(name) for name, _, _ in image.readdir(nid)}

    # --- the copy --------------------------------------------------------------------------------

    def setup_of_copy(self, written: ImageId) -> Setup:
        """Return the job's setup, with the template's files between its own and the image."""
        *own, image = self._own_setup.layers
        return replace(self._own_setup, layers=[*own, written, image], function=None)

    async def check_copy(self, loaded: Blueprint, root: RootFS, attached: Attached) -> None:
        """Raise UnfitError if the job's arguments or files would have changed the imports."""
        assert isinstance(loaded, WarmStart), loaded
        fitness, spec = loaded._fitness, self._plain_spec(root.path, attached)
        if fitness.report.reads_arguments and self.arguments != loaded.arguments:
            raise UnfitError("its imports read sys.argv, and have run with other arguments")

        def difference() -> str:
            if make_plan(spec) != self._plan:
                return "its program has changed while it waited for the template"
            files, own = ContainerFiles(spec), self._plan.own_directories
            return fitness.difference(files, own, self._own_layers())

        if reason := await finish_in_thread(difference):
            raise UnfitError(reason)

    def on_waiting(self) -> None:
        """Say why the job does not start at once."""
        self._attempt.notify(f"--warm: importing {self._packages} for this job and the next ones")

    def on_forked(self, loaded: Blueprint, keepsake: Callable[[], KeptContainer]) -> None:
        """Say what is done already, and repeat what the imports have printed."""
        assert isinstance(loaded, WarmStart), loaded
        self.template = keepsake()
        self._attempt.notify(f"--warm: the job starts with {self._packages} imported")
        for stream, text in loaded._lines:
            self._attempt.output.line(stream, text, now_us())

    def ordinary_start(self, reason: str) -> str:
        """Return the line for the job's log."""
        return f"--warm: the job starts the ordinary way: {reason}"

    @property
    def _packages(self) -> str:
        return ", ".join(self._plan.packages)


def objection(job: JobRow) -> str:
    """Return why a job is never forked, whatever its program is; empty if it may be."""
    if job.terms.nodes:
        return "the imports of a gang may depend on the rank"
    if job.program.workspace:
        return "its packages lie in a workspace, and not in an image"
    if job.program.slurm is not None:
        return "it runs as a Slurm batch script"
    return "a forked job cannot have its host's network" if job.terms.needs else ""


def _own_variables(env: Mapping[str, str]) -> list[str]:
    return [*OWN_VARIABLES, *(name for name in env if name.startswith(VARIABLE_PREFIX))]


def _shared(env: Mapping[str, str]) -> dict[str, str]:
    own = _own_variables(env)
    return {name: value for name, value in env.items() if name not in own}
