"""Builds: which run, who reads their logs, what of them is done already.

A request goes through: joining an identical build that runs; reading the recipe; finding the last
step that was made before; making the rest. Its log is a stream of events that any number of readers
follow from the start; a build that nobody reads for ABANDONED_S is cancelled.

Concurrency: everything runs on the daemon's loop. Each build is a task of the builder's group.
``BuildConfig.parallel`` builds work at the same time; looking into the cache and steps with GPUs
need no place among them. Two builds that come to the same step run it once (``Layers.making``).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
from collections import OrderedDict
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection
from dataclasses import replace
from enum import Enum
from functools import partial
from pathlib import Path

from msgspec import UNSET

from hostd.build.agents import Agents
from hostd.build.attachments import Granted
from hostd.build.caches import Caches
from hostd.build.dispatch import Dispatcher, StepPlacer
from hostd.build.downloads import Downloads
from hostd.build.eventlog import EventLog
from hostd.build.exchange import Exchange
from hostd.build.executor import Executor
from hostd.build.graph import make_image
from hostd.build.image_architectures import ImageArchitectures
from hostd.build.layers import Layers
from hostd.build.ownership import Claim, record_claim
from hostd.build.projects import Reports
from hostd.build.pulling import Puller
from hostd.build.recipe import request_key
from hostd.build.replication import Availability, LabImages, Replication
from hostd.build.repositories import Repositories
from hostd.build.resolution import Bases
from hostd.build.stage import Shop, not_cached, step_of
from hostd.build.summary import Summary
from hostd.build.targets import Targets, choose
from hostd.clock import Clock
from hostd.config import BuildConfig
from hostd.errors import (
    CancelledError,
    ConflictError,
    DaemonStoppedError,
    Error,
    NotFoundError,
    disk_failure,
    to_problem,
    unforeseen,
)
from hostd.fs import CAS, ImageStore, RootFS, Tree
from hostd.ids import BuildId, ImageId, new_id
from hostd.log import get_logger
from hostd.model import BuildEvent, BuildRequest, From, ImageConfig, PushRequest, Recipe
from hostd.model.builds import BuildInfo
from hostd.model.projects import ProjectReport, SetUpProject
from hostd.runtime import ContainerSpec
from hostd.runtime.allocation import Allocations
from hostd.runtime.placed import Requester
from hostd.shared.addresses import hide_passwords
from hostd.store import ImageRow, Store

log = get_logger(__name__)

ABANDONED_S = 10.0
"""Without a reader for this long a build is cancelled: long enough for a reconnect."""
CANCEL_WAIT_S = 15.0
SWEEP_CACHES_S = 3_600.0
FINISHED_MAX = 50
"""Builds whose logs are kept after their end."""


Work = Callable[["Build"], Awaitable[ImageId]]
"""What is done; gives the image that it was about."""


class Mode(Enum):
    """The mode decides when a build counts as done."""

    REPLICATED = "replicated"
    """The image has its copies."""
    LOCAL = "local"
    """A new image is durable on this host, and its copies have begun."""
    LOOKUP = "lookup"
    """The image has its copies. The build fails rather than run a command or wait for those."""


class Build:
    """One running or finished build, or push: work whose log people follow."""

    def __init__(self, key: str, work: Work, clock: Clock, owner: str = "") -> None:
        self.id = BuildId(new_id("bd"))
        self.key = key
        self.work = work
        self.report: ProjectReport | None = None
        self.image_id: ImageId | None = None
        self.architecture = ""
        """It is empty in a lab that has only one."""
        self.summary = Summary(self.id, owner, clock.wall_us())
        self.log = EventLog(clock, self.summary.add)
        self.agents = Agents(self.log, self.id)
        self.claims: list[Claim] = []
        """The owners and names that the image gets in the end."""
        self._readers = 0
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self.cancel_reason = ""
        self.recipe: Recipe | None = None
        self.allocation_ids: list[str] = []
        """The ids under which its steps have entered the scheduler's queue."""

    @property
    def names(self) -> set[str]:
        """The names that the image gets in the end."""
        return {name for claim in self.claims for name in claim.names}

    async def events(self, after: int = 0, *, follow: bool = True) -> AsyncGenerator[BuildEvent]:
        """Events from number ``after`` on; ends after ``done`` or ``failed``.

        Close the iterator (``contextlib.aclosing``) when you stop early: the build counts it as a
        reader until then.
        """
        self._readers += 1
        self._set_timer()
        try:
            async for event in self.log.read(after, follow=follow):
                yield event
        finally:
            self._readers -= 1
            self._set_timer()

    def begin(self, task: asyncio.Task[None]) -> None:
        """Tie the build to its task; from now on it wants a reader."""
        self._task = task
        self._set_timer()

    def end(self) -> None:
        """The build is over; nobody needs to read it."""
        if self._timer is not None:
            self._timer.cancel()

    async def cancel(self, reason: str) -> None:
        """End the build for all its readers, and wait a while for its steps to end."""
        assert self._task is not None, "a build is listed only after it has begun"
        if not self.cancel_reason:
            self.cancel_reason = reason
            self._task.cancel()
        await asyncio.wait([self._task], timeout=CANCEL_WAIT_S)

    async def cancel_if_unread(self, reason: str) -> None:
        """End the build at once, unless somebody else still follows it."""
        if self._readers == 0 and not self.log.is_closed:
            await self.cancel(reason)

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._readers == 0 and not self.log.is_closed and self._task is not None:
            self._timer = asyncio.get_running_loop().call_later(ABANDONED_S, self._abandon)

    def _abandon(self) -> None:
        log.info("build cancelled, nobody reads it", build=self.id)
        self.cancel_reason = f"nobody read its log for {ABANDONED_S:.0f} s"
        assert self._task is not None, "the timer starts with the task"
        self._task.cancel()


class Builder:
    """Builds images."""

    def __init__(  # noqa: PLR0913 - it wires all these parts
        self,
        *,
        cas: CAS,
        images: ImageStore,
        allocations: Allocations,
        placer: StepPlacer,
        store: Store,
        config: BuildConfig,
        clock: Clock,
        data_dir: Path,
        run_dir: Path,
        finished: Callable[[ImageId], Awaitable[None]] | None = None,
        lab: LabImages | None = None,
    ) -> None:
        """``finished`` is awaited with each snapshot or import before it counts as done."""
        self.replication = Replication(lab)
        fs = allocations.fs
        self._finished_image = finished
        self.on_ended: Callable[[BuildInfo], None] = lambda _: None
        """Called with each build that ran a step or failed."""
        self._store = store
        self._clock = clock
        self._scratch = data_dir / "build"
        self._run_dir = run_dir / "build"
        self._layers = Layers(
            cas=cas,
            images=images,
            store=store,
            clock=clock,
            bring=fs.have_index,
            fetch=fs.have_blobs,
            release=fs.release_index,
        )
        self.image_architectures = ImageArchitectures(images, fs)
        self._puller = Puller(cas=cas, layers=self._layers)
        self._bases = Bases(
            cas=cas,
            store=store,
            layers=self._layers,
            config=config,
            clock=clock,
            scratch=self._scratch,
            puller=self._puller,
            image_architectures=self.image_architectures,
        )
        self.exchange = Exchange(
            cas=cas,
            fs=fs,
            store=store,
            layers=self._layers,
            bases=self._bases,
            puller=self._puller,
            clock=clock,
            secure=self._secure,
            architecture_of=self.image_architectures.of,
        )
        self._caches = Caches(data_dir / "build-cache")
        self.executor = Executor(
            cas=cas,
            images=images,
            allocations=allocations,
            layers=self._layers,
            bases=self._bases,
            run_dir=run_dir,
            scratch=self._scratch,
            caches=self._caches,
            clock=clock,
        )
        self.begun = asyncio.Event()
        """Set when builds can begin."""
        self.dispatcher = Dispatcher(
            layers=self._layers,
            executor=self.executor,
            bases=self._bases,
            image_architectures=self.image_architectures,
            placer=placer,
            images=images,
            fs=fs,
            store=store,
            swept=self.begun,
        )
        self._reports = Reports(images, fs)
        self._downloads = Downloads(cas)
        self._repositories = Repositories(cas, self._scratch / "repositories")
        self._places = asyncio.Semaphore(config.parallel)
        self._group: asyncio.TaskGroup | None = None
        self._running: dict[str, Build] = {}
        self._finished: OrderedDict[BuildId, Build] = OrderedDict()

    async def run(self) -> None:
        """Carry builds for ever; when this is cancelled, they are too."""
        await asyncio.to_thread(self._sweep)
        async with asyncio.TaskGroup() as group:
            self._group = group
            group.create_task(self._caches.keep_synced(), name="sync of build caches")
            group.create_task(self.image_architectures.run(), name="architectures of images")
            self.begun.set()
            try:
                while True:
                    await asyncio.sleep(SWEEP_CACHES_S)
                    await self._caches.sweep_unused(self._clock)
            finally:
                self._group = None

    def _sweep(self) -> None:
        for path in (self._scratch, self._run_dir):
            shutil.rmtree(path, ignore_errors=True)
        self._caches.sweep(self._clock)

    def build(
        self,
        request: BuildRequest,
        requester: Requester | None = None,
        *,
        mode: Mode = Mode.REPLICATED,
        targets: Targets | None = None,
    ) -> Build:
        """Begin a build, or join the identical one that runs; failures are events of its log.

        Args:
            mode: a build that gives its image a name always waits for the copies.
            targets: by default, the image is for this host's architecture.

        Raises:
            ConflictError: the builder does not run (any more).
        """
        key = request_key(request.recipe, force=request.force, pull=request.pull)
        who = requester or Requester()
        # Names and rights are each person's own. A step that two builds have still runs only once.
        key += f" of {who.owner}"
        if mode is Mode.LOCAL and request.name:
            mode = Mode.REPLICATED
        targets = targets or Targets()
        usable = targets.usable if len(targets.known) > 1 else ()
        key += f" {mode.value} {targets.able} {sorted(usable)}"
        work = partial(self._make, request=request, requester=who, mode=mode, targets=targets)
        build = self._begin(key, work, who.owner)
        build.claims.append(Claim(who.owner, [request.name] if request.name else []))
        build.agents.offered.update(request.ssh)
        return build

    def push(self, row: ImageRow, request: PushRequest, owner: str = "") -> Build:
        """Begin to send an image to a registry, or join whoever does.

        Raises:
            ConflictError: the builder does not run (any more).
        """

        async def work(build: Build) -> ImageId:
            with step_of(build.log, f"PUSH {request.reference}") as output:
                await self.exchange.push(row, request, output.text)
            return row.id

        return self._begin(f"push {row.id} {request.reference} {request.compression}", work, owner)

    def _begin(self, key: str, work: Work, owner: str) -> Build:
        build = self._running.get(key)
        if build is None:
            if self._group is None:
                raise ConflictError("the builder does not run")
            build = self._running[key] = Build(key, work, self._clock, owner)
            build.begin(self._group.create_task(self._run(build), name=f"build {build.id}"))
        return build

    async def snapshot(
        self,
        parent: ImageId,
        root: RootFS,
        spec: ContainerSpec | None,
        *,
        owner: str,
        history: str,
        directory: str | None,
        expires_at_us: int,
    ) -> ImageId:
        """Make an image of a container's files; nothing may write to them meanwhile.

        Args:
            parent: the image that the root was made from.
            history: what the image's history says of it.
            spec: of the container that has this as its root; None: nothing is mounted in it.
            directory: becomes the image's root; None: all, with the parent's configuration.
            expires_at_us: as in ``RecordImage``.

        Raises:
            NotFoundError: there is no such directory.
            StorageFullError: no space is left.
            ConflictError: a file changed meanwhile.
        """
        tree = await asyncio.to_thread(self.executor.collect, parent, root, spec, move=False)
        config = await self._layers.config(parent)
        if directory is not None:
            node = tree.lookup(os.fsencode(directory))
            if node is None or not node.is_dir:
                raise NotFoundError(
                    f"{directory} is no directory", hint="symbolic links are not followed"
                )
            tree, config = Tree(node), ImageConfig()
        image = await self._layers.save(tree, config, ())
        await self._layers.record(image, (history,), owner=owner, expires_at_us=expires_at_us)
        await self._layers.keep(image)
        await self._secure(image)
        return image

    async def publish(
        self, tree: Tree, parent: ImageId, *, name: str, owner: str, history: str
    ) -> ImageId:
        """Store a tree as a named image with the configuration of the one that it was made from."""
        claim = Claim(owner, [name])
        image = await self._layers.save(tree, await self._layers.config(parent), ())
        await self._secure(image)
        await self._layers.record(image, (history,), owner=owner)
        await self._layers.keep(image)
        await record_claim(self._store, image, claim, self._clock.wall_us())
        return image

    async def _secure(self, image: ImageId) -> None:
        if self._finished_image is not None:
            await self._finished_image(image)

    async def note_use(self, image: ImageId, owner: str = "") -> None:
        """Record that an image is in use, which keeps it from expiring."""
        await self._layers.note_use(image, owner)

    def images_in_use(self) -> Collection[ImageId]:
        """The steps that running builds may stand on."""
        return self._layers.handed_out if self._running else ()

    def open_builds(self) -> list[Build]:
        """Return the builds that have not ended."""
        return list(self._running.values())

    def running(self) -> list[BuildInfo]:
        """The builds that have begun a step and not ended, oldest first."""
        return [each.summary.info for each in self._running.values() if each.summary.is_news]

    def find(self, build_id: BuildId) -> Build:
        """A build that runs or ended not long ago.

        Raises:
            NotFoundError: there is none of this id.
        """
        running = (build for build in self._running.values() if build.id == build_id)
        found = next(running, None) or self._finished.get(build_id)
        if found is None:
            raise NotFoundError(
                f"build {build_id} is not known (any more)",
                hint=f"for an earlier build, hostctl explain {build_id} shows its last output",
            )
        return found

    async def _run(self, build: Build) -> None:
        problem: Error | None = None
        try:
            build.image_id = await build.work(build)
        except asyncio.CancelledError:
            problem = _why_cancelled(build)
            raise
        except Error as error:
            problem = error
        except Exception as error:  # a build's root: one bug must not end the others
            log.exception("build failed by a bug", build=build.id)
            problem = disk_failure(error) or unforeseen(
                error, f"build failed: {type(error).__name__}: {error}"
            )
        finally:
            self._close(build, problem)

    def _close(self, build: Build, problem: Error | None) -> None:
        # No await in here: a request that comes now begins a new build.
        del self._running[build.key]
        if not self._running:
            self._layers.handed_out.clear()
        if problem is None:
            build.log.add(
                "done",
                image_id=build.image_id,
                build_id=build.id,
                report=build.report,
                architecture=build.architecture,
            )
        else:
            told = {
                name: hide_passwords(value) if isinstance(value, str) else value
                for name, value in to_problem(problem).items()
            }
            build.log.add("failed", text=told["detail"], problem=told, build_id=build.id)
        if build.summary.is_news:
            self.on_ended(build.summary.info)
        build.end()
        self._finished[build.id] = build
        while len(self._finished) > FINISHED_MAX:
            self._finished.popitem(last=False)

    async def forget_unreadable(self, image: ImageId) -> bool:
        """Drop an image from the cache, with those of its steps that the lab cannot read either.

        Returns:
            Whether even the image that they all started from is unreadable.
        """
        for each in (image, *reversed(await self._layers.ancestors(image))):
            if await self.replication.availability(each) is Availability.WHOLE:
                return False
            await self._layers.forget(each)
        return True

    async def _replicated(self, build: Build, shop: Shop, mode: Mode) -> ImageId:
        """Make or find an image, and wait for its copies as far as the mode asks for that."""
        replication = self.replication
        image = await make_image(shop)
        if not (build.summary.is_news or image in replication.copying):
            if await replication.replicate(image) or not await self._is_unreadable(image, shop):
                return image
            # Its host was lost before the copies were complete.
            await self.forget_unreadable(image)
            image = await make_image(shop)
        if mode is Mode.LOOKUP and image in replication.copying:
            raise not_cached()
        if mode is Mode.LOCAL and self._group is not None:
            replication.begin(image, self._group)
        else:
            await replication.replicate(image)
        return image

    async def _is_unreadable(self, image: ImageId, shop: Shop) -> bool:
        """Return whether a cached image lacks content that its steps can make again."""
        if all(isinstance(step, From) for step in shop.request.recipe.steps):
            return False
        return await self.replication.availability(image) is not Availability.WHOLE

    async def _make(
        self,
        build: Build,
        request: BuildRequest,
        requester: Requester,
        mode: Mode,
        targets: Targets,
    ) -> ImageId:
        build.recipe = request.recipe
        shop = Shop(
            request=request,
            requester=replace(requester, on_request=build.allocation_ids.append),
            events=build.log,
            granted=Granted(
                request.secrets,
                build.agents,
                request.shares_packages,
                empties_caches_for=build.id if request.force else "",
            ),
            layers=self._layers,
            bases=self._bases,
            executor=self.executor,
            dispatcher=self.dispatcher,
            downloads=self._downloads,
            repositories=self._repositories,
            reports=self._reports,
            places=self._places,
            architecture=targets.able[0],
            is_lookup=mode is Mode.LOOKUP,
        )
        if len(targets.known) > 1:
            build.architecture = shop.architecture = await choose(shop, targets, self._clock)
            shop.announcement = f"this image is for {shop.architecture} hosts"
        image = await self._replicated(build, shop, mode)
        await self.image_architectures.of(image)  # The scheduler can then place its work at once.
        if isinstance(last := request.recipe.steps[-1], SetUpProject):
            wants_times = last.times_ns is not UNSET
            build.report = await self._reports.of_image(image, wants_times=wants_times)
        await self.note_use(image, requester.owner)
        # Names that came with requests which joined meanwhile are given as well.
        while build.claims:
            claim = build.claims.pop(0)
            with contextlib.suppress(NotFoundError):  # deleted since: the name has nothing to name
                await record_claim(self._store, image, claim, self._clock.wall_us())
        return image


def _why_cancelled(build: Build) -> Error:
    if build.cancel_reason:
        return CancelledError(f"build cancelled: {build.cancel_reason}")
    return DaemonStoppedError("the daemon stopped while it built", hint="build again")
