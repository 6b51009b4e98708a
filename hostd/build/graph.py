"""A build from its recipe to its image: which stages are needed, in what order, and at once.

Everything is planned before anything runs: errors of the recipe come first. A stage is a task of
its own that waits for another one only where it uses it; stages that the target does not need are
left out. An image that COPY takes from is a stage without steps.
"""

from __future__ import annotations

import asyncio
from functools import partial

from hostd.build.copying import RemoteSource
from hostd.build.passwords.removal import without_passwords
from hostd.build.recipe import BaseRequest, Plan, parse_recipe
from hostd.build.resolution import FoundBase
from hostd.build.stage import Shop, Stage
from hostd.errors import BlobError
from hostd.ids import ImageId
from hostd.log import get_logger
from hostd.model import From

log = get_logger(__name__)


class OtherArchitecture(Exception):
    """The recipe starts from an image that exists only for another architecture."""

    def __init__(self, image: str, architecture: str) -> None:
        super().__init__(image, architecture)
        self.image = image
        self.architecture = architecture


async def make_image(shop: Shop) -> ImageId:
    """Build what a request asks for, or find that everything is there.

    Raises:
        hostd.errors.Error: whatever keeps the image from being made.
    """
    try:
        plan = await asyncio.to_thread(parse_recipe, shop.request.recipe, shop.architecture)
        try:
            return await _Graph(shop, plan).make()
        except BlobError as error:
            if shop.damaged is None:
                raise
            # A cached layer lost its content: it is made again, once.
            log.warning("cached layer is damaged", image=shop.damaged, error=error.text)
            await shop.layers.forget(shop.damaged)
        return await _Graph(shop, plan).make()
    finally:
        shop.give_place()


class _Graph:
    """The stages that one image needs."""

    def __init__(self, shop: Shop, plan: Plan) -> None:
        self._shop = shop
        self._plan = plan
        self._stages: dict[int | str, Stage] = {}
        self._bases: list[tuple[str, FoundBase]] = []

    async def make(self) -> ImageId:
        target = await self._stage(self._plan.target)
        self._check_architectures(target)
        try:
            async with asyncio.TaskGroup() as group:
                for stage in self._stages.values():
                    group.create_task(stage.run())
        except BaseExceptionGroup as failures:
            # The first one ended the others; each of them is told by its own type.
            raise failures.exceptions[0] from None
        image = await without_passwords(
            self._shop.layers,
            await target.wait_image(),
            target.root_image,
            [step for stage in self._stages.values() for step in stage.steps],
            partial(self._shop.events.line, step=0, stream="stderr"),
        )
        # A recipe that only names its base makes nothing.
        is_made = not all(isinstance(step, From) for step in self._shop.request.recipe.steps)
        owner = self._shop.requester.owner if is_made else ""
        await self._shop.layers.record(image, target.history, owner=owner)
        return image

    def _check_architectures(self, target: Stage) -> None:
        shop = self._shop
        for name, base in self._bases:
            if base.architecture in shop.refused_architectures:
                if base is target.root:
                    raise OtherArchitecture(name, base.architecture)
                shop.has_foreign_files = True
            elif base is not target.root and base.architecture not in ("", shop.architecture):
                text = f"warning: {name} is for {base.architecture}, so programs that are copied"
                text += f" from it will not run in this image, which is for {shop.architecture}"
                shop.events.line(text, step=0, stream="stderr")

    async def _find(self, wanted: BaseRequest) -> FoundBase:
        shop = self._shop
        base = await shop.bases.find(wanted, shop.request, shop.requester, shop.architecture)
        self._bases.append((wanted.image, base))
        return base

    async def _stage(self, number: int) -> Stage:
        """Plan a stage and, before it, whatever it needs."""
        known = self._stages.get(number)
        if known is not None:
            return known
        wanted = self._plan.base(number)
        base: FoundBase | Stage
        if isinstance(wanted, int):
            base = await self._stage(wanted)
            text = f"FROM {base.name}"
        else:
            base = await self._find(wanted)
            text = f"FROM {wanted.image}"
        steps = await asyncio.to_thread(self._plan.steps, base.config, number)
        name = self._plan.name(number)
        stage = Stage(self._shop, name=name, base=base, base_text=text, steps=steps)
        for source in (each for step in steps for each in step.sources):
            if isinstance(source, RemoteSource) and not source.is_download:
                stage.inputs[source.origin] = await self._origin(source)
        self._stages[number] = stage
        return stage

    async def _origin(self, source: RemoteSource) -> Stage:
        if isinstance(source.origin, int):
            return await self._stage(source.origin)
        known = self._stages.get(source.origin)
        if known is None:
            request = BaseRequest(image=source.origin, position=source.position)
            base = await self._find(request)
            known = self._stages[source.origin] = Stage(
                self._shop,
                name=source.origin,
                base=base,
                base_text=f"FROM {source.origin}",
                steps=[],
            )
        return known
