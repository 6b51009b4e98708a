"""One stage of a build, from its base to its image: what was made before, what is made now.

Layers are looked up from the last step backwards: the first that is found is where the stage goes
on. Steps that need no container are done on the tree in memory, which is stored as an image only
when a container needs one or the stage ends.

A step that takes files of another stage has no key before that stage is done. If all the others
were found in the cache, every key is known at once; otherwise this stage works up to such a step,
binds its sources (``binding.py``), and goes on.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from hostd.build.attachments import Granted
from hostd.build.binding import bound, match_tree
from hostd.build.copying import CopyWork, RemoteSource, Source, selected
from hostd.build.dispatch import Dispatcher
from hostd.build.downloads import Downloads
from hostd.build.eventlog import EventLog
from hostd.build.executor import Executor
from hostd.build.layers import Layers
from hostd.build.placing import LargeArchiveError
from hostd.build.projects import Reports
from hostd.build.python.other_images import installs_packages
from hostd.build.recipe import base_key, image_key, layer_keys
from hostd.build.repositories import Repositories
from hostd.build.resolution import Bases, FoundBase
from hostd.build.source_times import has_timed_files, with_present_times
from hostd.build.steps import PlannedStep, RunWork
from hostd.errors import BlobError, CancelledError, ImageBuildError
from hostd.fs import Tree
from hostd.ids import Digest, ImageId
from hostd.model import BuildRequest, ImageConfig
from hostd.runtime.placed import Requester


class StepOutput:
    """Puts a step's output into the log."""

    def __init__(self, events: EventLog, stage: str, step: int) -> None:
        self._events = events
        self._stage = stage
        self._step = step

    def line(self, stream: str, text: bytes, at_us: int) -> None:
        """One line of the step's container."""
        self.text(text.decode("utf-8", "replace"), is_error=stream != "stdout")

    def text(self, text: str, *, is_error: bool = False) -> None:
        """One line."""
        self._events.line(
            text,
            stage=self._stage,
            step=self._step,
            stream="stderr" if is_error else "stdout",
        )


@contextlib.contextmanager
def step_of(
    events: EventLog, text: str, *, stage: str = "", number: int = 1, count: int = 1
) -> Iterator[StepOutput]:
    """The events of a step; ``step_done`` only when it went well."""
    events.add("step", text=text, stage=stage, step=number, steps=count)
    started_ns = time.perf_counter_ns()
    yield StepOutput(events, stage, number)
    took_us = (time.perf_counter_ns() - started_ns) // 1_000
    events.add("step_done", text=text, stage=stage, step=number, steps=count, duration_us=took_us)


def not_cached() -> CancelledError:
    """Return the error of a build that may only look into the cache, and finds no image there."""
    return CancelledError("the image is not in the cache", needs_build=True)


@dataclass(slots=True, kw_only=True)
class Shop:
    """What the stages of a build share."""

    request: BuildRequest
    requester: Requester
    events: EventLog
    granted: Granted
    layers: Layers
    bases: Bases
    executor: Executor
    dispatcher: Dispatcher
    downloads: Downloads
    repositories: Repositories
    reports: Reports
    places: asyncio.Semaphore
    architecture: str
    """The image is made for such processors."""
    refused_architectures: frozenset[str] = frozenset()
    """The build ends with ``OtherArchitecture`` if it starts from an image for one of these."""
    has_foreign_files: bool = False
    """Another of its stages starts from an image for one of those."""
    announcement: str = ""
    """This line precedes the first work of the build."""
    is_lookup: bool = False
    """The build ends with the field ``needs_build`` before it runs a command or makes a base."""
    damaged: ImageId | None = None
    """An image whose content was found damaged when it was used."""
    _has_place: bool = False
    _taking: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def take_place(self) -> None:
        """Wait until this build may run a command or make a base image; nothing else waits."""
        if self.is_lookup:
            raise not_cached()
        if self.announcement:
            self.events.line(self.announcement, step=0, stream="stderr")
            self.announcement = ""
        async with self._taking:
            if not self._has_place:
                if self.places.locked():
                    text = "waiting for another build to end (build.parallel)"
                    self.events.line(text, step=0, stream="stderr")
                await self.places.acquire()
                self._has_place = True

    def give_place(self) -> None:
        """The build is over, or waits for GPUs."""
        if self._has_place:
            self.places.release()
            self._has_place = False

    @contextlib.contextmanager
    def using(self, image: ImageId) -> Iterator[None]:
        """Remember which image was in use when content turned out to be damaged."""
        try:
            yield
        except BlobError:
            self.damaged = image
            raise


class Stage:
    """A stage (or an image that another one copies from), its work and its result."""

    def __init__(
        self,
        shop: Shop,
        *,
        name: str,
        base: FoundBase | Stage,
        base_text: str,
        steps: Sequence[PlannedStep],
    ) -> None:
        self.name = name
        self.inputs: dict[int | str, Stage] = {}
        """The stages that steps take files from."""
        self._shop = shop
        self._base = base
        self._base_image: ImageId | None = None
        self._base_text = base_text
        self._steps = list(steps)
        self._total = len(steps) + 1
        last = steps[-1].work if steps else None
        self._project = last if isinstance(last, RunWork) and last.is_project else None
        self._keys: list[str] = []
        """Of the files before the first step, and after each of them; as far as they are known."""
        self._final_key = ""
        self._has_reused_layer = False
        """Some of its files come from the cache, with the times of an earlier build."""
        self.config: ImageConfig = steps[-1].config if steps else base.config
        # Result of the search in the cache, then the image. Never set when the build fails.
        loop = asyncio.get_running_loop()
        self._is_cached: asyncio.Future[bool] = loop.create_future()
        self._image: asyncio.Future[ImageId] = loop.create_future()

    @property
    def history(self) -> tuple[str, ...]:
        """The instructions that made it, oldest first."""
        return (*self._base.history, *(step.text for step in self._steps))

    @property
    def root(self) -> FoundBase:
        """The image that it starts from, itself or through other stages."""
        return self._base.root if isinstance(self._base, Stage) else self._base

    @property
    def steps(self) -> Sequence[PlannedStep]:
        """The steps of this stage, without those of the stages that it starts from."""
        return self._steps

    @property
    def root_image(self) -> ImageId | None:
        """The id of ``root``, or None for the empty image; known when it is done."""
        return self._base.root_image if isinstance(self._base, Stage) else self._base_image

    @property
    def files_key(self) -> str:
        """The key of its last layer; known when it is done."""
        return self._keys[-1]

    def _steps_before(self, end: int | None = None) -> list[PlannedStep]:
        """Return the steps of the stages that it is based on, and its own before ``end``."""
        inherited = self._base._steps_before() if isinstance(self._base, Stage) else []
        return [*inherited, *self._steps[:end]]

    async def wait_cached(self) -> bool:
        """Whether nothing of it had to be made; known early."""
        return await self._is_cached

    async def wait_image(self) -> ImageId:
        """Its image, when it is done."""
        return await self._image

    async def run(self) -> None:
        """Make the image, or find it."""
        base = self._base_image = await self._find_base()
        if await self._are_inputs_cached():
            await self._bind(len(self._steps))
            image = await self._find_all()
            if image is not None:
                self._is_cached.set_result(True)
                self._image.set_result(image)
                return
        if self._project is not None and self._project.lacks_files:
            raise CancelledError("the build needs the project's files", needs_files=True)
        self._is_cached.set_result(False)
        image = await self._build(base)
        self._image.set_result(image)

    # --- what is there ----------------------------------------------------------------------------

    async def _find_base(self) -> ImageId | None:
        base = self._base
        if isinstance(base, Stage):
            image = await base.wait_image()
            self._keys = [base.files_key]
            self._has_reused_layer = base._has_reused_layer
            self._add_cached(0, self._base_text)
            return image
        found = await self._shop.bases.find_made(base)
        if found is not None or base.is_empty:
            self._add_cached(0, self._base_text)
        else:
            await self._shop.take_place()
            with self._step(0, self._base_text) as output:
                shop = self._shop
                elsewhere = partial(
                    shop.dispatcher.make_base,
                    base.architecture,
                    shop.requester,
                    output,
                    output.text,
                )
                found = await shop.bases.make(base, output.text, elsewhere)
        self._keys = [base_key(found)]
        return found

    async def _are_inputs_cached(self) -> bool:
        cached = [await stage.wait_cached() for stage in self.inputs.values()]
        return all(cached)

    async def _bind(self, end: int) -> None:
        """Know the sources and keys of the steps before number ``end``."""
        done = len(self._keys) - 1
        for number in range(done, end):
            step = self._steps[number]
            wanted = [each for each in step.sources if isinstance(each, RemoteSource)]
            if wanted:
                found = {source: await self._fetched(source) for source in wanted}
                self._steps[number] = bound(step, found)
        steps = self._steps[done:end]
        person = ""
        if any(step.has_cache_mount or step.has_credentials for step in steps):
            person = await self._shop.layers.cache_key_of(self._shop.requester.owner)
        self._keys += await asyncio.to_thread(
            layer_keys, self._keys[-1], steps, earlier=self._steps_before(done), person=person
        )
        if end == len(self._steps):
            self._final_key = image_key(self._keys[-1], self.config)

    async def _fetched(self, source: RemoteSource) -> list[Source]:
        if source.is_download:
            site = await self._shop.bases.site()
            origin = self._shop.repositories if source.is_repository else self._shop.downloads
            found = await origin.source(source, site)
            kept = selected(found, "", [found.name], source.selection)
            return [] if kept is None else [kept]
        stage = self.inputs[source.origin]
        tree = await self._tree(await stage.wait_image())
        matches = await asyncio.to_thread(match_tree, tree, source)
        has_client_times = has_timed_files(stage._steps_before())
        return [replace(each, has_client_times=has_client_times) for each in matches]

    async def _find_all(self) -> ImageId | None:
        """The finished image, if the very same was made before."""
        if self._shop.request.force or any(step.force for step in self._steps):
            return None
        image = await self._shop.layers.find(self._final_key)
        if image is not None:
            self._add_all_cached(0, len(self._steps))
        return image

    async def _find_start(self, start: int, end: int) -> tuple[int, ImageId | None]:
        """Up to which step before ``end`` a cached layer goes, and its image."""
        usable = start if self._shop.request.force else end
        for number, step in enumerate(self._steps[:usable]):
            if step.force:
                usable = number
                break
        for number in range(usable, start, -1):
            if self._steps[number - 1].work is not None:
                found = await self._shop.layers.find(self._keys[number])
                if found is not None:
                    return number, found
        return start, None

    def _add_all_cached(self, start: int, end: int) -> None:
        self._has_reused_layer |= end > start
        for number, step in enumerate(self._steps[start:end], start + 1):
            self._add_cached(number, step.text)

    def _add_cached(self, number: int, text: str) -> None:
        self._shop.events.add("cached", text=text, **self._place(number))

    def _place(self, number: int) -> Mapping[str, int | str]:
        return {"stage": self.name, "step": number + 1, "steps": self._total}

    # --- what is made -----------------------------------------------------------------------------

    async def _build(self, image: ImageId | None) -> ImageId:
        """Make the steps, in parts that end before a step whose sources are not there yet."""
        tree: Tree | None = None
        start = 0
        has_old_times = self._has_reused_layer
        while start < len(self._steps):
            end = max(start + 1, self._next_unbound(start + 1))
            await self._bind(end)
            done, found = await self._find_start(start, end)
            if any(isinstance(each.work, RunWork) for each in self._steps[done:end]):
                await self._shop.take_place()
                # The build that had the place may have made some of these steps.
                done, found = await self._find_start(start, end)
            if found is not None:
                self._add_all_cached(start, done)
                image, tree, has_old_times = found, None, True
            if has_old_times and done < end and image is not None:
                image, has_old_times = await self._with_present_times(image, done), False
            image, tree = await self._make(done, end, image, tree)
            start = end
        return await self._finish(tree, image)

    async def _with_present_times(self, image: ImageId, done: int) -> ImageId:
        """Return the layer of the first ``done`` steps as the commands after them must see it."""
        cached, ahead = self._steps_before(done), self._steps[done:]
        has_copies = any(isinstance(step.work, CopyWork) for step in cached)
        if not (has_copies and any(isinstance(step.work, RunWork) for step in ahead)):
            return image
        tree = await asyncio.to_thread(
            with_present_times,
            await self._tree(image),
            cached,
            has_cache_mount=any(step.has_cache_mount for step in ahead),
            now_ns=time.time_ns(),
        )
        if tree is None:
            return image
        # No key leads to it: other builds' sources have other times again.
        layers = self._shop.layers
        return await layers.save(tree, await layers.config(image), (), parent=image)

    def _next_unbound(self, start: int) -> int:
        for number in range(max(start, len(self._keys) - 1), len(self._steps)):
            if any(isinstance(source, RemoteSource) for source in self._steps[number].sources):
                return number
        return len(self._steps)

    async def _make(
        self, start: int, end: int, image: ImageId | None, tree: Tree | None
    ) -> tuple[ImageId | None, Tree | None]:
        digests = await self._shop.layers.uploaded(self._steps[start:end])
        for number, step in enumerate(self._steps[start:end], start + 1):
            if isinstance(step.work, RunWork):
                if tree is not None or image is None:
                    image = await self._save(tree or Tree(), number - 1, image)
                if step.work.wishes and step.work.wishes.gpu:
                    self._shop.give_place()  # GPUs may be taken for hours; other builds go on.
                else:
                    await self._shop.take_place()
                image, tree = await self._run(number, step, image), None
                continue
            with self._step(number, step.text) as output:
                if step.warning:
                    output.text(f"warning: {step.warning}", is_error=True)
                if step.work is None:
                    continue
                with contextlib.suppress(LargeArchiveError):
                    before = tree or await self._tree(image)
                    tree = await self._shop.executor.put(step, before, digests)
                    continue
                if tree is not None or image is None:
                    image = await self._save(tree or Tree(), number - 1, image)
                image, tree = await self._add_large(number, step, image, digests), None
        return image, tree

    async def _add_large(
        self, number: int, step: PlannedStep, parent: ImageId, digests: Mapping[str, Digest]
    ) -> ImageId:
        """Do an ADD in the pool, and store its result at once, as that of a RUN is."""
        shop = self._shop
        async with shop.executor.assembler(shop.requester.owner) as assembler:
            index = await shop.executor.add_large(step, parent, digests, assembler)
            config, keys = self._config_after(number), [self._keys[number]]
            return await shop.layers.save_written(index, config, keys, parent=parent)

    async def _run(self, number: int, step: PlannedStep, parent: ImageId) -> ImageId:
        key = self._keys[number]
        # Another build may be at the same step just now: it runs once.
        async with self._shop.layers.making(key):
            if not self._is_forced(number):
                found = await self._shop.layers.find(key)
                if found is not None:
                    self._add_cached(number, step.text)
                    return found
            with self._step(number, step.text) as output:
                tree = await self._execute(number, step, parent, output)
                image = await self._save(tree, number, parent)
                is_installer = isinstance(step.work, RunWork) and installs_packages(step.work.args)
                if is_installer and (text := await self._shop.executor.warning(parent, image)):
                    output.text(f"hostd: warning: {text}", is_error=True)
                return image

    def _is_forced(self, number: int) -> bool:
        return self._shop.request.force or any(step.force for step in self._steps[:number])

    async def _execute(
        self, number: int, step: PlannedStep, parent: ImageId, output: StepOutput
    ) -> Tree:
        try:
            with self._shop.using(parent):
                return await self._shop.dispatcher.run(
                    step,
                    parent,
                    requester=self._shop.requester,
                    granted=self._shop.granted,
                    output=output,
                    note=lambda text: output.text(text, is_error=True),
                )
        except ImageBuildError as error:
            error.fields.update(step=number + 1, image_id=parent)
            raise

    async def _save(self, tree: Tree, number: int, parent: ImageId | None) -> ImageId:
        """Store what the first ``number`` steps made, with the configuration that follows it."""
        config = self._config_after(number)
        if self._project is not None and number == len(self._steps):
            config = await self._shop.reports.activated(config, tree)
        return await self._shop.layers.save(tree, config, [self._keys[number]], parent=parent)

    def _config_after(self, number: int) -> ImageConfig:
        """Return the configuration with which the next step that changes files begins."""
        while number < len(self._steps) and self._steps[number].work is None:
            number += 1
        return self._steps[number - 1].config if number else self._base.config

    async def _finish(self, tree: Tree | None, image: ImageId | None) -> ImageId:
        """The image with the final configuration."""
        layers = self._shop.layers
        if not self._final_key:
            self._final_key = image_key(self._keys[-1], self.config)
        if self._project is not None:
            self.config = await self._shop.reports.activated(self.config, await self._tree(image))
        if tree is None and image is not None:
            config = await layers.config(image)
            if config == self.config:
                await layers.note(image, [self._final_key])
                return image
        files = tree or await self._tree(image)
        keys = [self._final_key] if tree is None else [self._keys[-1], self._final_key]
        return await layers.save(files, self.config, keys, parent=image)

    async def _tree(self, image: ImageId | None) -> Tree:
        if image is None:
            return Tree()
        with self._shop.using(image):
            return await self._shop.layers.tree(image)

    def _step(self, number: int, text: str) -> contextlib.AbstractContextManager[StepOutput]:
        return step_of(
            self._shop.events, text, stage=self.name, number=number + 1, count=self._total
        )
