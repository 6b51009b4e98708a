"""The image that a recipe starts from: our Debian, the empty image, one that is here by name,
or one of a registry.

Site settings are read here too, since the base image is made with them; they are read again when
they are older than SITE_AGE_S, so that a changed proxy needs no restart.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from pathlib import Path

from blake3 import blake3

from hostd.build import base, reach
from hostd.build.image_architectures import ImageArchitectures
from hostd.build.layers import Layers
from hostd.build.lines import problem
from hostd.build.ownership import (
    Claim,
    find_image,
    image_thing,
    private_namesake,
    record_claim,
    refuse_shortened_id,
)
from hostd.build.pulling import Puller, RemoteImage, credentials_for
from hostd.build.recipe import BaseRequest
from hostd.build.reference import Reference, hub_spellings, parse_reference
from hostd.build.site import Site
from hostd.clock import Clock
from hostd.config import BuildConfig
from hostd.dockerconfig import split_registry
from hostd.errors import (
    AuthError,
    Error,
    InvalidError,
    NotFoundError,
    RegistryError,
)
from hostd.fs import CAS, Tree
from hostd.ids import ImageId, new_id
from hostd.log import get_logger
from hostd.migrations.online import base_image
from hostd.model import BuildRequest, ImageConfig, architectures
from hostd.model.sharing import LAB
from hostd.runtime.placed import Requester
from hostd.store import ImageRow, Store
from hostd.store.access import rule
from hostd.store.access.grants import Share, image_subject

log = get_logger(__name__)

SITE_AGE_S = 60.0
RESOLVER_WAIT_S = 0.1
"""A step waits so long for the addresses of the site's hosts, and gets the rest while it runs."""
SCRATCH = "scratch"
EMPTY = ImageConfig()
_ID = re.compile(r"im-[0-9a-z]+")
"""An image's id, or its beginning: no registry is asked for it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FoundBase:
    """What the first step stands on."""

    config: ImageConfig
    history: tuple[str, ...]
    image: ImageId | None = None
    """None: empty, or a Debian that may have to be made."""
    is_debian: bool = False
    remote: RemoteImage | None = None
    """What a registry has, and may have to be brought."""
    name: str = ""
    """Under which a remote image is known afterwards."""
    named: ImageId | None = None
    """That name belongs to this image, which is the same one for another architecture."""
    architecture: str = ""
    """Of its programs; it is empty if there are none."""
    owner: str = ""
    """Whose credentials the registry has got for a remote image. Without any, it is everybody's."""

    @property
    def is_empty(self) -> bool:
        """Whether it has no files: ``scratch``."""
        return self.image is None and not self.is_debian and self.remote is None


class Bases:
    """Finds and makes base images."""

    def __init__(
        self,
        *,
        cas: CAS,
        store: Store,
        layers: Layers,
        config: BuildConfig,
        clock: Clock,
        scratch: Path,
        puller: Puller,
        image_architectures: ImageArchitectures,
    ) -> None:
        self._cas = cas
        self._store = store
        self._layers = layers
        self._config = config
        self._clock = clock
        self._scratch = scratch
        self._puller = puller
        self._image_architectures = image_architectures
        self._site: Site | None = None
        self._site_read_at_us = 0
        self._reading = asyncio.Lock()
        self.lookups = reach.Lookups()

    async def site(self) -> Site:
        """The settings of this host, at most a minute old."""
        site = await self._settings()
        await self.lookups.wait()
        return replace(site, opened=self.lookups.found)

    async def _settings(self) -> Site:
        async with self._reading:
            now_us = self._clock.monotonic_us()
            if self._site is None or now_us - self._site_read_at_us > SITE_AGE_S * 1e6:
                self._site = await asyncio.to_thread(self._read_site)
                self._site_read_at_us = now_us
                self.lookups.begin(reach.hosts(self._site))
                await self.lookups.wait(RESOLVER_WAIT_S)
            return self._site

    async def site_for_step(self, parent: ImageId) -> Site:
        """Return the settings for a step on an image. ``lookups`` may yet find more addresses."""
        site = await self._settings()
        return await base_image.with_missing_sources(
            replace(site, opened=self.lookups.found),
            parent,
            tree_of=self._layers.tree,
            make_base=lambda: self.make_debian(lambda text: None),
        )

    def _read_site(self) -> Site:
        return base.read_site(self._config)

    async def find(
        self, request: BaseRequest, build: BuildRequest, who: Requester, architecture: str
    ) -> FoundBase:
        """What a recipe starts from, as far as it is known without making anything.

        Args:
            build: what it is wanted for; it may have credentials for registries.
            who: a name means the images of this person first.
            architecture: is chosen where the base exists for several.

        Raises:
            AuthError, RegistryError: the registry that it lies in does not say what it is.
            DockerfileError, InvalidError, NotFoundError: no such image, or no such Python.
        """
        if who.parent:
            refuse_shortened_id(request.image)
        try:
            found = await self._find(request, build, who.owner, architecture)
        except (InvalidError, NotFoundError, RegistryError) as error:
            raise _placed(error, request) from error
        return replace(found, owner=who.owner) if self._has_login(found, build) else found

    def _has_login(self, base: FoundBase, build: BuildRequest) -> bool:
        """Return whether a build brings credentials of its own for the registry of its base."""
        if base.remote is None or not build.registry_auth:
            return False
        return (
            "" in build.registry_auth or self.reference(base.name).registry in build.registry_auth
        )

    async def _find(
        self, request: BaseRequest, build: BuildRequest, who: str, architecture: str
    ) -> FoundBase:
        history = (f"FROM {request.image}",)
        if request.image in base.NAMES:
            base.check_python(request.python_version)
            return FoundBase(
                config=base.CONFIG, history=history, is_debian=True, architecture=architecture
            )
        if request.python_version is not None:
            raise InvalidError("python_version is for debian_slim only")
        if request.image == SCRATCH:
            return FoundBase(config=EMPTY, history=history)
        spellings = () if self._config.registry else tuple(hub_spellings(request.image))
        row = await find_image(self._store, request.image, who, spellings)
        if row is None:
            try:
                return await self._find_remote(request.image, build, architecture, is_here=False)
            except NotFoundError as error:
                raise await private_namesake(self._store, request.image, who) or error from None
        name = "" if row.id.startswith(request.image) else request.image
        rule.check(self._store, await image_thing(self._store, row.id, name), who, "read")
        if build.pull:
            try:
                return await self._find_remote(request.image, build, architecture, is_here=True)
            except AuthError, NotFoundError:
                # A name of one word that Docker Hub lacks is a local one.
                if "/" in request.image or self._config.registry:
                    raise
        found = await self._of_row(row, history)
        if found.architecture in ("", architecture) or _ID.fullmatch(request.image):
            return found
        return await self._find_sibling(request.image, found, build, architecture) or found

    async def _of_row(self, row: ImageRow, history: tuple[str, ...]) -> FoundBase:
        return FoundBase(
            config=row.config,
            history=row.history or history,
            image=row.id,
            architecture=await self._image_architectures.of(row.id),
        )

    async def _find_sibling(
        self, name: str, named: FoundBase, build: BuildRequest, architecture: str
    ) -> FoundBase | None:
        """Return a registry's image for another architecture than the one that has its name here.

        A name that somebody has given to an image of their own has nothing to do with a registry.
        """
        assert named.image is not None, name
        try:
            known = await self._layers.find(self._pulled_key(name, named.image, architecture))
            if known is not None and (row := await self._store.images.find(known)) is not None:
                return await self._of_row(row, named.history)
            if not await self._is_pulled(name, named, build):
                return None
        except InvalidError, NotFoundError, AuthError, RegistryError:
            return None
        try:
            found = await self._find_remote(name, build, architecture, is_here=True)
        except InvalidError:  # The registry has none for this architecture.
            return None
        return replace(found, named=named.image) if found.architecture == architecture else None

    async def _is_pulled(self, name: str, named: FoundBase, build: BuildRequest) -> bool:
        assert named.image is not None, name
        if await self._layers.find(self._pulled_key(name, named.image)) is not None:
            return True
        if await self._store.image_owners.makers_of(named.image):
            return False
        # A pulled image may lack the mark, but its tag may still lead to this very image.
        remote = (await self._find_remote(name, build, named.architecture, is_here=True)).remote
        return remote is not None and await self._puller.find(remote) == named.image

    def _pulled_key(self, name: str, named: ImageId, architecture: str = "") -> str:
        """Return the key that marks a name as pulled, or else the key of one of its siblings.

        It holds the named image, so the siblings are pulled again when the name has moved.
        """
        text = f"hostd pulled {self.reference(name)} {named} {architecture}"
        return blake3(text.encode()).hexdigest()

    def reference(self, name: str) -> Reference:
        """Where this site has an image of a registry; InvalidError when the name is none."""
        return parse_reference(name, default=self._config.registry, places=self._config.registries)

    async def _find_remote(
        self, name: str, build: BuildRequest, architecture: str, *, is_here: bool
    ) -> FoundBase:
        if _ID.fullmatch(name):
            raise NotFoundError(f"image {name} is not here")
        try:
            reference = self.reference(name)
        except InvalidError as error:
            raise NotFoundError(
                f"image {name} is not here: {error.text}", hint=error.hint
            ) from error
        is_bare = not split_registry(name)[0]
        given = dict(build.registry_auth)
        if is_bare and "" in given:
            given[reference.registry] = given[""]
        chosen = await credentials_for(reference, given)
        try:
            remote = await self._puller.describe(reference, await self.site(), chosen, architecture)
        except (AuthError, NotFoundError, RegistryError) as error:
            if is_here or not is_bare or self._config.registry:
                raise
            # It may be a slip in a local name; Docker Hub answers "denied" for what it lacks.
            raise NotFoundError(
                f"image {name} is not here, and {error.text}",
                hint="hostctl image list shows the names here; a private image needs docker login;"
                f" one that only your own Docker has comes with docker save {name} |"
                f" hostctl image import - --name {name}",
            ) from error
        history = remote.history or (f"FROM {name}",)
        return FoundBase(
            config=remote.config,
            history=history,
            remote=remote,
            name=name,
            architecture=remote.architecture,
        )

    async def find_made(self, base: FoundBase) -> ImageId | None:
        """The base's image, if it is there already."""
        if base.remote is not None:
            found = await self._puller.find(base.remote)
            if found is not None:  # Under another tag, or this one has moved back.
                await self._give_name(found, base)
            return found
        return await self.find_debian(base.architecture) if base.is_debian else base.image

    async def make(
        self, base: FoundBase, line: Callable[[str], None], elsewhere: Callable[[], Awaitable[Tree]]
    ) -> ImageId:
        """Make a base that is not there.

        Args:
            elsewhere: gets the files of Debian from a host of the base's architecture.

        Raises:
            ImageBuildError: it could not be made.
            RegistryError, InvalidError: it could not be brought.
        """
        if base.remote is None:
            assert base.is_debian, "every other base is there when it is found"
            if base.architecture == architectures.own():
                return await self.make_debian(line)
            return await self._make_debian(base.architecture, elsewhere)
        async with self._layers.making(base.remote.key):
            found = await self._puller.find(base.remote)
            if found is None:
                found = await self._puller.pull(base.remote, await self.site(), line)
        await self._give_name(found, base)
        return found

    async def _give_name(self, image: ImageId, base: FoundBase) -> None:
        await self._layers.record(image, base.history, owner=base.owner)
        at_us = self._clock.wall_us()
        if not base.owner and await self._store.image_owners.makers_of(image):
            # Somebody has pulled it with a login, but the registry gives it to anybody.
            subjects = (image_subject(image, ""),)
            opened = Share(at_us=at_us, subjects=subjects, grantees=(LAB,), access="read")
            await self._store.propose(opened)
        if base.named is not None:
            key = self._pulled_key(base.name, base.named, base.architecture)
            await self._layers.note(image, [key])
            return
        await self._layers.note(image, [self._pulled_key(base.name, image)])
        await record_claim(self._store, image, Claim(base.owner, [base.name]), at_us)

    async def find_debian(self, architecture: str) -> ImageId | None:
        """The base image of Debian, if the cluster has it."""
        return await self._layers.find(base.recipe_key(architecture))

    async def make_debian(self, line: Callable[[str], None]) -> ImageId:
        """Make the base image for this host, or wait for another build that makes it.

        Raises:
            ImageBuildError: it could not be made.
        """
        return await self._make_debian(architectures.own(), lambda: self.debian_tree(line))

    async def _make_debian(
        self, architecture: str, get_tree: Callable[[], Awaitable[Tree]]
    ) -> ImageId:
        key = base.recipe_key(architecture)
        async with self._layers.making(key):
            found = await self._layers.find(key)
            return found or await self._layers.save(await get_tree(), base.CONFIG, [key])

    async def debian_tree(self, line: Callable[[str], None]) -> Tree:
        """Return the files of the base image for this host. Their blobs are stored."""
        return await base.get_tree(
            await self.site(),
            scratch=self._scratch / new_id("base"),
            cas=self._cas,
            line=line,
            fallback=base.official_image_of(self._config),
        )


def _placed(error: Error, request: BaseRequest) -> Error:
    """The error with the line of the FROM that it is about."""
    if request.position is None:
        return error
    line, column = request.position
    return problem(error.text, line=line, column=column, hint=error.hint)
