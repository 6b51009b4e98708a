"""Keeps the variables that a project's steps have exported out of the records of a shared image.

A line such as ``source .env`` puts tokens among an image's variables. The values are shown only
to those who have built the image, and to operators.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.admission import caller_of, identity_of, is_viewer, owner_of
from hostd.api.auth.parts import auth_parts
from hostd.build.expiry import use_key
from hostd.build.projects import may_have_exports, without_values
from hostd.control.images.image_titles import title_of
from hostd.errors import PermissionDeniedError
from hostd.fs import ImageStore
from hostd.ids import ImageId
from hostd.model import ImageInfo, may
from hostd.shared.addresses import HIDDEN


async def as_visible(
    request: web.Request, images: ImageStore, infos: Sequence[ImageInfo]
) -> list[ImageInfo]:
    """Return the records of images without the values that who asks may not see."""
    withheld = await _withheld(request, images, [ImageId(each.id) for each in infos])
    return [_without_variables(each) if each.id in withheld else each for each in infos]


async def check_may_export(request: web.Request, images: ImageStore, image: ImageId) -> None:
    """Refuse a viewer an archive with such values. A user could run the image and read them."""
    if is_viewer(request) and await _withheld(request, images, [image]):
        raise PermissionDeniedError(
            f"image {image} may have the variables of a project, so a viewer cannot export it",
            hint="an admin can give you the role user: hostctl user change",
        )


async def _withheld(
    request: web.Request, images: ImageStore, ids: Sequence[ImageId]
) -> set[ImageId]:
    if caller_of(request) is None and may(identity_of(request).role, "operator"):
        return set()
    store = auth_parts(request).store
    name = owner_of(request)
    named_since_us = await store.user_names.since_us(name)
    withheld = set()
    for image in await asyncio.to_thread(lambda: [e for e in ids if may_have_exports(images, e)]):
        built = await store.images.layer_with_time(use_key(image, name))
        if built is None or built[1] < named_since_us:
            withheld.add(image)
    return withheld


def _without_variables(info: ImageInfo) -> ImageInfo:
    # An image's stored commands may still contain the values of their variables.
    history = [without_values(step) for step in info.history]
    # A switch is no credential, and clients read the one that makes an ENTRYPOINT run.
    env = {name: text if text in ("0", "1") else HIDDEN for name, text in info.config.env.items()}
    return replace(
        info,
        config=replace(info.config, env=env),
        history=history,
        title=info.title if history == info.history else title_of(history),
    )
