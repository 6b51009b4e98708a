"""Make an app ready to run: resolve the names in its functions' specs to content that is here."""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass

from blake3 import blake3
from msgspec.structs import replace

from hostd.agent.functions.function_spec import API_TARGET, IO_TARGET, OUTPUT_TARGET
from hostd.build import Builder
from hostd.caches.scopes import COMPILED_TARGET, MODELS_TARGET
from hostd.control.apps.model_weights import on_copy
from hostd.control.apps.web_addresses import Names, address_of, with_webs
from hostd.control.images.images import image_row
from hostd.control.objects.values import Uploads
from hostd.errors import InvalidError, NotFoundError
from hostd.fs import CAS, FileSystem, ImageStore
from hostd.fs.image import Described, SourceEntry
from hostd.functions import calendar
from hostd.ids import AppId, FunctionId, ImageId, digest, new_id
from hostd.model import (
    AppRequest,
    FunctionDefinition,
    FunctionSpec,
    Retries,
    SourceFile,
    VolumeMount,
    WebSpec,
)
from hostd.peer.guest_store import Lab
from hostd.runtime.oci.bundle import INIT_TARGET
from hostd.runtime.rules.packages import SITE_DIR
from hostd.runtime.spec import LIB_TARGET
from hostd.store import Store

_EMPTY = digest(blake3(b"").hexdigest())
_DIRECTORIES = (LIB_TARGET, IO_TARGET, API_TARGET, MODELS_TARGET, COMPILED_TARGET, SITE_DIR)
_MOUNT_POINTS: list[SourceEntry] = [
    *((path, None, 0o755, "dir", None) for path in _DIRECTORIES),
    (OUTPUT_TARGET, None, 0o777, "dir", None),
    (INIT_TARGET, _EMPTY, 0o755, "file", None),
]


@dataclass(frozen=True)
class Registration:
    """Resolves the images and files that a function or a job names."""

    store: Store
    lab: Lab | None
    cas: CAS
    images: ImageStore
    fs: FileSystem
    builder: Builder
    uploads: Uploads

    async def define_functions(
        self,
        app_id: AppId,
        request: AppRequest,
        *,
        is_deployed: bool,
        ready_images: dict[str, ImageId] | None = None,
    ) -> list[FunctionDefinition]:
        """Resolve every function of an app.

        Args:
            is_deployed: otherwise its web endpoints have labels with ``-dev`` and no custom
                domains.
            ready_images: the images that were just prepared for other apps, by the names that
                specs have for them. Those of this app are added.

        Raises:
            NotFoundError: an image is not known here, or a file was not uploaded.
            InvalidError: two functions have one name.
        """
        names = [spec.name for spec in request.functions]
        for name in names:
            if names.count(name) > 1:
                raise InvalidError(
                    f"function {name} is defined {names.count(name)} times in app {request.name}"
                )
        layers: dict[tuple[ImageId, tuple[SourceFile, ...]], tuple[ImageId, ...]] = {}
        ready = {} if ready_images is None else ready_images
        definitions = []
        for spec in request.functions:
            if spec.schedule is not None:
                calendar.check(spec.schedule)
            if (image := ready.get(spec.image_id)) is None:
                image = await self.known_image(spec.image_id, waits_for_copies=is_deployed)
                await self.fs.prepare_image(image)
                ready[spec.image_id] = image
            key = (image, tuple(spec.source))
            if key not in layers:
                layers[key] = await self._layers_on(image, tuple(spec.source))
            addressed = with_address(on_copy(app_id, spec), request, is_deployed=is_deployed)
            defined = await self._define(app_id, request.environment, addressed, layers[key])
            definitions.append(dataclasses.replace(defined, is_deployed=is_deployed))
        return definitions

    async def known_image(
        self, ref: str, who: str = "", *, waits_for_copies: bool = True
    ) -> ImageId:
        """The image that an id, an id's beginning or a name means to a person.

        Args:
            waits_for_copies: of an image that was just built for a job or for ``hostctl run``.

        Raises:
            NotFoundError: no image of this host.
        """
        image = ImageId((await image_row(self.store, ref, who)).id)
        if self.lab is None:
            await self.builder.note_use(image)
        if waits_for_copies:
            await self.builder.replication.wait(image)
        return image

    async def layers_of(self, image: ImageId, files: tuple[SourceFile, ...]) -> tuple[ImageId, ...]:
        """The layers of a root, top first: an index of the client's files, then the image."""
        # Before its index is read below: damage is healed here, or told as such. What it takes is
        # saved by the first container.
        await self.fs.prepare_image(image)
        return await self._layers_on(image, files)

    async def _layers_on(
        self, image: ImageId, files: tuple[SourceFile, ...]
    ) -> tuple[ImageId, ...]:
        """Do the same for an image that is prepared."""
        if not files:
            return (image,)

        def make(entries: list[SourceEntry], described: Described) -> ImageId:
            described = {**described, _EMPTY: b""}  # The index holds such a file, without a blob.
            return self.images.source_index(_MOUNT_POINTS + entries, described, base=image)

        return await self.uploads.with_entries(files, make), image

    async def _define(
        self, app_id: AppId, environment: str, spec: FunctionSpec, layers: tuple[ImageId, ...]
    ) -> FunctionDefinition:
        serialized = None
        if spec.serialized is not None:
            serialized = (await self.uploads.digests_of([spec.serialized])).get(spec.serialized)
            if serialized is None:
                raise NotFoundError(f"the serialized function {spec.name} was not uploaded")
        elif not spec.module or not spec.qualname:
            raise InvalidError(
                f"function {spec.name} names neither module and qualname nor serialized"
            )
        return FunctionDefinition(
            id=FunctionId(new_id("fu")),
            app_id=app_id,
            environment=environment,
            spec=spec,
            given=frozenset(
                each.volume_id for each in spec.mounts if isinstance(each, VolumeMount)
            ),
            layers=layers,
            serialized=serialized,
        )


def mount_points(cas: CAS) -> list[SourceEntry]:
    """What every container has mounted over: made once here, not in each container's own layer."""
    cas.put_bytes(b"")
    return list(_MOUNT_POINTS)


def with_address(spec: FunctionSpec, app: AppRequest, *, is_deployed: bool) -> FunctionSpec:
    """Web functions with their labels; requests are not repeated, since clients see failures."""

    def addressed(names: Names, web: WebSpec) -> WebSpec:
        label = address_of(app, names, web, is_deployed=is_deployed)
        return replace(web, label=label, custom_domains=web.custom_domains if is_deployed else ())

    spec = with_webs(spec, addressed)
    return spec if spec.web is None else replace(spec, retries=Retries())
