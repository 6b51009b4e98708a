"""Does the work of one step: a container for RUN, the tree in memory for everything else.

A RUN mounts its parent image with a fresh writable layer, runs one container of profile ``build``
on it, and takes what the layer holds afterwards. Mount points that the container's start made there
are no part of the result, nor are directories on the way to them that nothing else uses.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import cast

import msgspec

from hostd.build import pins
from hostd.build.agents import Agents
from hostd.build.archives.adding import add_in_pool
from hostd.build.archives.assembler import Assembler
from hostd.build.attachments import PACKAGES_DIR, Attachments, Granted
from hostd.build.caches import Caches
from hostd.build.copying import CopyWork, Source
from hostd.build.credentials import Credentials, secrets_of
from hostd.build.debian import base_apt
from hostd.build.layers import Layers
from hostd.build.lines import problem
from hostd.build.mounts import Mount
from hostd.build.order import StepOrder
from hostd.build.placing import account_blobs, place_copies, place_directory
from hostd.build.progress import wait_for_step
from hostd.build.python import other_images
from hostd.build.python.replaced_torch import torch_warning
from hostd.build.python.wheels import Installation, Wheels, installer_args
from hostd.build.resolution import Bases
from hostd.build.site import Site
from hostd.build.steps import SCRIPT_PATH, DirectoryWork, PlannedStep, RunWork
from hostd.clock import Clock
from hostd.errors import BlobMissingError, ContainerStartError, Error, ImageBuildError, InvalidError
from hostd.fs import CAS, ImageStore, RootFS, Tree, apply_upper
from hostd.fs.saving.overlay import REDIRECT
from hostd.fs.unpacked.assembly import WrittenIndex
from hostd.fs.versions.patching import view_of
from hostd.ids import Digest, ImageId
from hostd.log import get_logger
from hostd.model import ImageConfig
from hostd.model.allocations import HeldAllocation
from hostd.runtime import BindMount, Container, ContainerExit, ContainerSpec, OutputSink, TmpfsMount
from hostd.runtime.allocation import Allocation, Allocations, Setup, Workload
from hostd.runtime.attachments import Attached
from hostd.runtime.finishing import finish_in_thread

log = get_logger(__name__)

_STEP_ENV = {
    # Being root is no mistake in a container: pip need not warn of it.
    "PIP_ROOT_USER_ACTION": "ignore",
}
_O_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
OUTPUT_TAIL = 20
"""Lines of a failed step that its error repeats."""


class _Tail:
    """Hands lines on and remembers the last ones."""

    def __init__(self, output: OutputSink) -> None:
        self._output = output
        self.count = 0
        self.lines: list[str] = []

    def line(self, stream: str, text: bytes, at_us: int) -> None:
        # Progress bars write over themselves: what a terminal would show in the end.
        text = text.rstrip(b"\r").rpartition(b"\r")[2]
        self.count += 1
        self.lines.append(text.decode("utf-8", "replace"))
        del self.lines[:-OUTPUT_TAIL]
        self._output.line(stream, text, at_us)


class Executor:
    """Runs steps. One instance serves all builds; steps of different builds may run at once."""

    def __init__(  # noqa: PLR0913 - it wires all these parts
        self,
        *,
        cas: CAS,
        images: ImageStore,
        allocations: Allocations,
        layers: Layers,
        bases: Bases,
        run_dir: Path,
        scratch: Path,
        caches: Caches,
        clock: Clock,
    ) -> None:
        self._clock = clock
        self._cas = cas
        self._images = images
        self._allocations = allocations
        self._fs = allocations.fs
        self._runtime = allocations.runtime
        self._layers = layers
        self._bases = bases
        self.attachments = Attachments(
            fs=self._fs, caches=caches, run_dir=run_dir, scratch=scratch / "steps"
        )
        self._wheels = Wheels(
            images=images,
            layers=layers,
            allocations=allocations,
            run_dir=run_dir / "build" / "wheels",
            scratch=scratch / "wheels",
        )
        self.containers = 0
        """RUN steps that were executed: a rebuild with nothing changed must not raise it."""

    async def put(self, step: PlannedStep, parent: Tree, digests: Mapping[str, Digest]) -> Tree:
        """Do a COPY, ADD or WORKDIR.

        Raises:
            DockerfileError, InvalidError: it does not fit the image.
            BlobMissingError, BlobCorruptError: of a copied file.
            LargeArchiveError: the step needs ``add_large``.
        """
        put = partial(asyncio.to_thread, self._put, step, parent, digests)
        return await self._placing(step, parent, put)

    async def add_large(
        self, step: PlannedStep, parent: ImageId, digests: Mapping[str, Digest], pool: Assembler
    ) -> WrittenIndex:
        """Do an ADD in the pool. It raises the errors of ``put`` and of ``Assembler.merge``."""
        assert isinstance(step.work, CopyWork), step.text
        await self._fs.have_index(parent)
        tree = await asyncio.to_thread(self._images.tree_on_demand, parent)
        add = partial(add_in_pool, pool, parent, step.work, self._images, digests)
        return await self._placing(step, tree, add)

    def assembler(self, owner: str) -> Assembler:
        """Return the scratch space that ``add_large`` needs."""
        return Assembler(self._cas, owner)

    async def _placing[T](
        self, step: PlannedStep, parent: Tree, place: Callable[[], Awaitable[T]]
    ) -> T:
        """Fetch the blobs that ``place`` reads, and give its errors the step's position."""
        try:
            if isinstance(step.work, CopyWork | DirectoryWork) and step.work.owner:
                for blob in account_blobs(parent):
                    await self._fs.have_blob(blob)
            try:
                return await place()
            except BlobMissingError:  # A spare copy was dropped while earlier steps ran.
                await self._layers.uploaded([step])
                return await place()
        except InvalidError as error:
            if step.position is None:
                raise
            line, column = step.position
            raise problem(error.text, line=line, column=column, hint=error.hint) from error

    def _put(self, step: PlannedStep, parent: Tree, digests: Mapping[str, Digest]) -> Tree:
        if isinstance(step.work, CopyWork):
            return place_copies(parent, step.work, self._images, digests)
        assert isinstance(step.work, DirectoryWork)
        return place_directory(parent, step.work, self._images)

    async def order(
        self, step: PlannedStep, parent: ImageId, held: HeldAllocation, granted: Granted
    ) -> StepOrder:
        """A RUN in the form that any host can run: the files of its mounts become images.

        Raises:
            NotFoundError: a file was not uploaded.
        """
        work = step.work
        assert isinstance(work, RunWork), step.text
        digests = await self._layers.uploaded([step])
        named = {mount.id for mount in work.mounts if mount.kind == "secret"}
        own = {"HOSTD_BUILD_STEP": "1"} if work.wishes else {}
        return StepOrder(
            held=held,
            text=step.text,
            parent=parent,
            args=work.args if work.script is None else (SCRIPT_PATH,),
            stdin=work.stdin,
            script=work.script,
            build_args={**dict(work.unkeyed), **dict(work.build_args)},
            # The image wins: who sets ENV PIP_INDEX_URL means it.
            env={**step.config.env, **dict(work.env), **own},
            workdir=step.config.workdir,
            user="" if work.is_project else step.config.user,
            mounts=[
                (replace(mount, files=None), await self._image_of(mount, digests))
                for mount in work.mounts
            ],
            secrets={name: value for name, value in granted.secrets.items() if name in named},
            volumes=work.wishes.mounts if work.wishes else (),
            environment=work.wishes.environment if work.wishes else "main",
            has_network=work.has_network,
            has_sdk=work.has_sdk or pins.VARIABLE in dict(work.env),
            package_cache=work.package_cache,
            shares_packages=granted.shares_packages,
            empties_caches_for=granted.empties_caches_for,
            passwords=step.passwords,
        )

    async def _image_of(self, mount: Mount, digests: Mapping[str, Digest]) -> ImageId | None:
        if mount.files is None:
            return None
        assert isinstance(mount.files, Source), "sources are bound before a step is done"
        work = CopyWork(sources=(mount.files,), destination="/files", into_directory=False)
        tree = await asyncio.to_thread(place_copies, Tree(), work, self._images, digests)
        return await asyncio.to_thread(self._images.save, tree, ImageConfig(), sync=False)

    async def run(self, order: StepOrder, output: OutputSink, agents: Agents | None) -> Tree:
        """Do a RUN on this host; gives the tree after it. ``agents`` are on the leader only.

        Raises:
            ImageBuildError: the command could not be started, failed or took too long; with its
                last lines.
            ContainerStartError: the parent cannot be mounted.
            BlobCorruptError, BlobMissingError: content of the parent.
            StorageFullError: no space for what the command writes, or for keeping it.
        """
        self.containers += 1
        order = other_images.adapted(order)
        timer = _Timer()
        try:
            async with self._allocations.hold(order.held) as allocation:
                await self._fs.have_index(order.parent)
                site = await self._bases.site_for_step(order.parent)
                attempt = partial(self._attempt, allocation, site, output, agents, timer)
                while True:  # Each way of mending is tried only once.
                    try:
                        return await self._run_once(order, allocation, site, output, attempt)
                    except ImageBuildError as error:
                        lines = cast("list[str]", error.fields.get("output", []))
                        other = pins.mended(order, lines) or other_images.mended(order, lines)
                        if other is None:
                            raise
                    order, why = other
                    output.line("stderr", f"hostd: {why}".encode(), self._clock.wall_us())
                    await allocation.reset()
        finally:
            log.info("build step", step=order.text[:80], **timer.phases_us)

    async def warning(self, parent: ImageId, image: ImageId) -> str:
        """Return what a user should know about the result of a step that installs packages."""
        await self._fs.have_index(parent)
        return await asyncio.to_thread(torch_warning, self._images, parent, image)

    async def _run_once(
        self,
        order: StepOrder,
        allocation: Allocation,
        site: Site,
        output: OutputSink,
        attempt: Callable[[StepOrder, Installation | None], Awaitable[Tree]],
    ) -> Tree:
        if (args := installer_args(order)) is not None:
            changed = msgspec.structs.replace(order, args=args)
            tree = await self._install(changed, allocation, site, output, attempt)
            if tree is not None:
                return tree
            await allocation.reset()
        return await attempt(order, None)

    async def _install(
        self,
        order: StepOrder,
        allocation: Allocation,
        site: Site,
        output: OutputSink,
        attempt: Callable[[StepOrder, Installation], Awaitable[Tree]],
    ) -> Tree | None:
        """Do a step of pip or uv with the wheel store; None: the plain command must run."""

        def say(text: str) -> None:
            output.line("stderr", f"hostd: {text}".encode(), self._clock.wall_us())

        why = "the build was begun by code in a container"
        for is_afresh in (False, True) if order.shares_packages else ():
            async with self._wheels.serve(order, site, say) as installation:
                installation.is_afresh = is_afresh
                try:
                    tree = await attempt(order, installation)
                    if installation.why_not is None:
                        return await installation.finish(tree)
                    why = installation.why_not
                except InvalidError as error:
                    why = error.text
                except ImageBuildError:
                    if installation.why_not is None and not installation.has_added:
                        raise
                    why = installation.why_not or "the installer failed while files were left out"
            if is_afresh or not installation.wants_fresh_start:
                break
            say(f"installing without the previous environment: {why}")
            await allocation.reset()
        say(f"installing without the wheel store: {why}")
        return None

    async def _attempt(
        self,
        allocation: Allocation,
        site: Site,
        output: OutputSink,
        agents: Agents | None,
        timer: _Timer,
        order: StepOrder,
        installation: Installation | None,
    ) -> Tree:
        more = installation.mounts if installation else []
        person = await self._layers.cache_key_of(order.held.owner)
        mounts, env = await self.attachments.make(
            order, person=person, site=site, agents=agents, stack=allocation.stack
        )
        if installation is not None:
            installation.cache = next(each.source for each in mounts if each.target == PACKAGES_DIR)
        has_default = await asyncio.to_thread(_has_default_sources, self._images, order.parent)
        below = {**_STEP_ENV, **site.step_env(has_default_sources=has_default)}
        env = {**below, **order.build_args, **env, **order.env}
        step = _Step(order, site, [*mounts, *more], env, output, timer)
        await self._execute(allocation, step)
        await allocation.detach_upper()
        timer.note("unmount")
        assert allocation.root is not None, allocation.id
        if order.secrets:  # This comes before any of its files enters the content store.
            await finish_in_thread(
                partial(Credentials.of_step(order).clean_layer, allocation.root.upper)
            )
        replaced = installation.added_paths if installation else ()
        tree = await finish_in_thread(
            partial(self.collect, order.parent, allocation.root, allocation.spec, replaced=replaced)
        )
        timer.note("apply_upper")
        return tree

    async def _execute(self, allocation: Allocation, step: _Step) -> None:
        order, lines = step.order, step.tail.lines
        setup = Setup(
            layers=[order.parent],
            environment=order.environment,
            mounts=order.volumes,
            site="none",  # A step has all of the site's settings already.
        )
        try:
            container = await allocation.start(setup, step)
        except ContainerStartError as error:
            if allocation.spec is None:
                raise
            # Mostly what the recipe asks for: a user or a program that the image does not have.
            text = f"{order.text} cannot be started: {error.text}"
            raise ImageBuildError(text, hint=error.hint, exit_code=None, output=lines) from error
        step.timer.note("start")
        self._warm(order.parent)
        opening = asyncio.create_task(self._open_late(container))  # noqa: TID251 - cancelled below
        try:
            ended = await wait_for_step(container, lambda: step.tail.count)
        except TimeoutError as error:
            text = f"{order.text} {error}"
            raise ImageBuildError(text, exit_code=None, output=lines) from None
        finally:  # A step that is cancelled may be writing to a volume or a cache.
            opening.cancel()
            await allocation.stop(self._runtime.config.stop_grace_s)
        step.timer.note("command")
        if ended.status != 0 or ended.oom:
            raise failure(order.text, ended, lines)

    async def _open_late(self, container: Container) -> None:
        """Let a step reach those of the site's hosts whose names resolve only while it runs."""
        try:
            async for addresses in self._bases.lookups.beyond(container.spec.opened):
                await self._runtime.open_more(container, addresses)
        except OSError as error:
            log.warning("a build step cannot reach all hosts of the site", error=str(error))

    def _warm(self, parent: ImageId) -> None:
        """Read the parent's tree while the command runs; ``collect`` then finds it in memory.

        Nobody waits for this: the result is in the image store's cache, and what goes wrong goes
        wrong again where it is needed.
        """

        def read() -> None:
            with contextlib.suppress(Error):
                self._images.tree(parent)

        asyncio.get_running_loop().run_in_executor(None, read)

    def collect(
        self,
        parent: ImageId,
        root: RootFS,
        spec: ContainerSpec | None,
        *,
        move: bool = True,
        replaced: Collection[bytes] = (),
    ) -> Tree:
        """The tree of a root as its container left it; blocking.

        Args:
            move: the root's own files may be taken; it is of no use afterwards.
            replaced: as for ``apply_upper``.
        """
        before = self._images.tree(parent)
        paths = self._runtime.mount_targets(spec, root.upper) if spec else []
        targets = [os.fsencode(path) for path in paths]
        drop = traces(before, root.upper, targets)
        is_owned = root.owner is not None
        return apply_upper(
            before,
            root.upper,
            self._cas,
            drop=drop,
            replaced=replaced,
            move=move,
            is_owned=is_owned,
        )


class _Timer:
    """Notes how long each part took."""

    def __init__(self) -> None:
        self.phases_us: dict[str, int] = {}
        self._last_ns = time.perf_counter_ns()

    def note(self, name: str) -> None:
        now_ns = time.perf_counter_ns()
        self.phases_us[f"{name}_us"] = (now_ns - self._last_ns) // 1_000
        self._last_ns = now_ns


class _Step(Workload):
    """The hooks of a step's container."""

    def __init__(
        self,
        order: StepOrder,
        site: Site,
        mounts: Sequence[BindMount],
        env: Mapping[str, str],
        output: OutputSink,
        timer: _Timer,
    ) -> None:
        self.order = order
        self.output = self.tail = _Tail(output)
        self.timer = timer
        self._site = site
        self._mounts = mounts
        self._env = env

    def on_mounted(self, root: RootFS) -> None:
        self.timer.note("mount")

    async def make_spec(self, root: RootFS, attached: Attached) -> ContainerSpec:
        order = self.order
        return ContainerSpec(
            id=order.held.id,
            rootfs=root.path,
            args=pins.command_of(order),
            env=self._env,
            secrets=secrets_of(order),
            cwd=order.workdir,
            user=order.user,
            hostname="build",
            mounts=[*self._mounts, *attached.mounts],
            tmpfs=[
                TmpfsMount(target=each.target, size_bytes=each.size_bytes)
                for each, _ in order.mounts
                if each.kind == "tmpfs"
            ],
            network="bridge" if order.has_network else "none",
            opened=self._site.opened if order.has_network else (),
            profile="build",
            stdin=order.stdin,
        )

    def on_created(self, container: Container) -> None:
        self.timer.note("create")


def failure(step: str, ended: ContainerExit, lines: Sequence[str]) -> ImageBuildError:
    """The error of a command that did not end well."""
    last = next((line for line in reversed(lines) if line.strip()), "")
    text = f"{step} {ended.describe()}"
    if ended.shortage is not None:
        hint = "let the step delete its temporary files, or ask an operator for space"
        return ImageBuildError(text, hint=hint, exit_code=ended.status, output=list(lines))
    return ImageBuildError(
        f"{text}: {last}" if last else text, exit_code=ended.status, output=list(lines)
    )


def _has_default_sources(images: ImageStore, image: ImageId) -> bool:
    node = view_of(images, image).tree.lookup(b"/etc/apt/sources.list")
    return node is not None and base_apt.is_unchanged(node.inline or b"")


def traces(before: Tree, upper: Path, targets: Iterable[bytes]) -> set[bytes]:
    """The paths of a writable layer that are there only because something was mounted.

    These are the mount points, by their own name and by where links lead, and directories on the
    way to them that are new and hold nothing else.
    """
    named = [target.rstrip(b"/") for target in targets]
    found = {path for target in named for path in (target, before.resolve(target))} - {b"", b"/"}
    for target in sorted(found):
        path = target.rpartition(b"/")[0]
        while path and before.lookup(path) is None and _holds_only(upper, path, found):
            found.add(path)
            path = path.rpartition(b"/")[0]
    return found


def _holds_only(upper: Path, path: bytes, expected: Collection[bytes]) -> bool:
    """Whether a directory of the layer has no other entries; links are not followed."""
    with contextlib.ExitStack() as stack:
        try:
            fd = os.open(upper, _O_DIRECTORY)
            stack.callback(os.close, fd)
            for name in path.strip(b"/").split(b"/"):
                fd = os.open(name, _O_DIRECTORY, dir_fd=fd)
                stack.callback(os.close, fd)
                if REDIRECT in os.listxattr(fd):
                    return False  # A renamed directory has further entries in the image.
            names = os.listdir(fd)
        except OSError:
            return False
    return all(path + b"/" + os.fsencode(name) in expected for name in names)
