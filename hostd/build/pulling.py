"""Images from registries into the store: layers are unpacked while they arrive, several at once.

The files up to each larger layer are remembered under the digests that lead there, so images that
share their lower layers bring these once.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from blake3 import blake3

from hostd.build import oci
from hostd.build.archives.assembler import Assembler
from hostd.build.compression import Pieces
from hostd.build.finished_layers import FinishedLayers
from hostd.build.http import HTTPClient
from hostd.build.layers import Layers
from hostd.build.oci import Descriptor
from hostd.build.pipe import consume
from hostd.build.pull_progress import PullProgress
from hostd.build.reference import Reference
from hostd.build.registry import Registry
from hostd.build.registry_auth import Credentials
from hostd.build.site import Site
from hostd.dockerconfig import HUB_NAMES
from hostd.dockerconfig import credentials as stored_credentials
from hostd.errors import AuthError, InvalidError, NotFoundError
from hostd.fs import CAS
from hostd.fs.unpacked.assembly import LayerFile
from hostd.idle.threads import ShrinkingThreads
from hostd.ids import ImageId
from hostd.model import ImageConfig
from hostd.model.architectures import of_oci_name

LAYERS_AT_ONCE = 3
"""As Docker has it."""
KEPT_BYTES_MIN = 4 << 20
"""Compressed size of a layer that is worth remembering the files up to it: an index costs 0.1 s."""
SAVE_WHEN_CANCELLED_S = 5.0
"""A cancelled pull spends at most so long on keeping its finished layers."""
UNPACKERS_MAX = 6
"""Threads that unpack, for all pulls together."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteImage:
    """An image that a registry has, described but not brought yet."""

    reference: Reference
    digest: str
    """Of its manifest."""
    layers: tuple[Descriptor, ...]
    config: ImageConfig
    history: tuple[str, ...]
    credentials: Credentials | None
    warning: str
    architecture: str
    """As its configuration states it."""

    @property
    def key(self) -> str:
        """Under which the whole image is remembered."""
        return blake3(f"hostd oci image {self.digest}".encode()).hexdigest()


class Puller:
    """Brings images; one instance serves all builds."""

    def __init__(self, *, cas: CAS, layers: Layers) -> None:
        self._cas = cas
        self._layers = layers
        self.threads = ShrinkingThreads(UNPACKERS_MAX, thread_name_prefix="unpack")

    async def describe(
        self, reference: Reference, site: Site, credentials: Credentials | None, architecture: str
    ) -> RemoteImage:
        """Ask the registry what an image is.

        Raises:
            NotFoundError, AuthError, RegistryError, InvalidError: with the reference.
        """
        async with HTTPClient(site) as client:
            registry = Registry(client, reference, credentials)
            try:
                manifest, digest = await registry.image(architecture)
            except NotFoundError, AuthError:  # Some do not say which repositories they lack.
                if not reference.official_path:
                    raise
                reference = replace(reference, path=reference.official_path)
                registry = Registry(client, reference, credentials)
                manifest, digest = await registry.image(architecture)
            assert manifest.config is not None, "Registry.image gives images only"
            config = oci.decode_config(await registry.small_blob(manifest.config))
        return RemoteImage(
            reference=reference,
            digest=digest,
            layers=manifest.layers,
            config=oci.from_oci(config),
            history=oci.history_of(config),
            credentials=credentials,
            warning=oci.platform_warning(config, architecture),
            architecture=of_oci_name(config.architecture),
        )

    async def find(self, image: RemoteImage) -> ImageId | None:
        """The image, if it was brought before."""
        return await self._layers.find(image.key)

    async def pull(self, image: RemoteImage, site: Site, line: Callable[[str], None]) -> ImageId:
        """Bring an image.

        Raises:
            RegistryError: a layer cannot be had, or is something else than its digest says.
            InvalidError: a layer cannot be an image's.
            StorageFullError: no space is left.
        """
        if image.warning:
            line(f"warning: {image.warning}")
        async with Assembler(self._cas, image.digest) as assembler:
            return await self._pull(image, site, line, assembler)

    async def _pull(
        self, image: RemoteImage, site: Site, line: Callable[[str], None], assembler: Assembler
    ) -> ImageId:
        keys = _chain(image.layers)
        done, known = await self._known(keys)
        if done:
            line(f"{done} of {len(keys)} layers are here")
        finished = FinishedLayers(image.reference, self._layers, self._cas, assembler)
        async with HTTPClient(site) as client:
            registry = Registry(client, image.reference, image.credentials)
            progress = PullProgress(sum(each.size for each in image.layers[done:]), line)
            turns = asyncio.Semaphore(LAYERS_AT_ONCE)
            try:
                async with asyncio.TaskGroup() as group:
                    bring = partial(self._layer, registry, assembler, finished, turns, progress)
                    tasks = [group.create_task(bring(layer)) for layer in image.layers[done:]]
            except BaseExceptionGroup as failures:
                await finished.save_all()
                raise failures.exceptions[0] from None
            except asyncio.CancelledError:
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(finished.save_all(), SAVE_WHEN_CANCELLED_S)
                raise
        await asyncio.to_thread(self._cas.sync)
        kept_keys = {
            count: keys[number]
            for count, number in enumerate(range(done, len(keys) - 1), len(known) + 1)
            if image.layers[number].size >= KEPT_BYTES_MIN
        }
        files = [*known, *(task.result() for task in tasks)]
        *lower, top = await assembler.merge(files, also=kept_keys)
        for index, key in zip(lower, kept_keys.values(), strict=True):
            await self._layers.save_written(index, ImageConfig(), [key])
        whole = await self._layers.save_written(top, image.config, [image.key, *keys[-1:]])
        await finished.forget()
        return whole

    async def _known(self, keys: list[str]) -> tuple[int, list[LayerFile]]:
        """How many of the lowest layers are here, and the image that they make, if any."""
        for count in range(len(keys), 0, -1):
            found = await self._layers.find(keys[count - 1])
            if found is not None:
                return count, [LayerFile(await self._layers.index_path(found), "image")]
        return 0, []

    async def _layer(
        self,
        registry: Registry,
        assembler: Assembler,
        finished: FinishedLayers,
        turns: asyncio.Semaphore,
        progress: PullProgress,
        layer: Descriptor,
    ) -> LayerFile:
        def line(text: str) -> None:
            progress.line(f"{layer.digest[7:19]} {text}")

        if "foreign" in layer.media_type or "nondistributable" in layer.media_type:
            raise InvalidError(f"{registry.reference} has a layer that lies elsewhere")
        async with turns:
            if (kept := await finished.find(layer)) is not None:
                line("is here from an earlier attempt")
                progress.skip(layer.size)
                return kept
            started = time.perf_counter()
            async with contextlib.aclosing(registry.blob(layer, line)) as pieces:
                found = await consume(
                    progress.counted(pieces),
                    lambda data: assembler.list_layer(Pieces(data)),
                    self.threads,
                )
            took_s = time.perf_counter() - started
        line(f"{found.members:,} files, {layer.size / 1e6:.1f} MB in {took_s:.1f} s")
        await finished.add(layer, found.file)
        return found.file


def _chain(layers: tuple[Descriptor, ...]) -> list[str]:
    """For each layer the key of the files up to it."""
    keys: list[str] = []
    key = "hostd oci layers"
    for layer in layers:
        key = blake3(f"{key} {layer.digest}".encode()).hexdigest()
        keys.append(key)
    return keys


async def credentials_for(reference: Reference, given: Mapping[str, str]) -> Credentials | None:
    """User and password for a registry: those of the request, else the host's own."""
    names = [name for name in (reference.registry, reference.alias) if name]
    of_hub = HUB_NAMES if any(name in HUB_NAMES for name in names) else ()
    for name in (*names, *of_hub, "*"):
        if text := given.get(name):
            user, _, password = text.partition(":")
            return user, password
    for name in names:
        if own := await asyncio.to_thread(stored_credentials, name, os.environ, str(Path.home())):
            return own
    return None
