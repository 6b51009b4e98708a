"""Applies the rule of access to images, which only their owners and readers may run or look into.

Every request that starts work names its image in a field ``image_id``, which ``check_body`` brings
here. A build checks the images that it starts from itself (``build/resolution.py``).
"""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import caller_of, owner_of
from hostd.api.auth.ownership import check_access, is_exempt
from hostd.api.auth.parts import auth_parts
from hostd.build.ownership import find_image, image_thing
from hostd.model import AppRequest, Record
from hostd.model.sharing import Access


async def check_image(
    request: web.Request, image_id: str, needed: Access = "read", name: str = ""
) -> None:
    """Refuse an image that is not shared with who asks. Code may use the image that it runs in."""
    if is_exempt(request):
        return
    parts, caller = auth_parts(request), caller_of(request)
    if caller is None or image_id not in parts.dispatcher.function_of(caller).layers:
        check_access(request, await image_thing(parts.store, image_id, name), needed)


async def check_images_in(request: web.Request, wanted: Record) -> None:
    """Apply ``check_image`` to the images that a request would run. Unknown ones fail later."""
    records = wanted.functions if isinstance(wanted, AppRequest) else [wanted]
    refs = {ref for each in records if (ref := getattr(each, "image_id", None))}
    if not refs or is_exempt(request):
        return
    store = auth_parts(request).store
    # The definition of an app is read again later by others, so no name in it is anybody's own.
    who = "" if isinstance(wanted, AppRequest) else owner_of(request)
    for ref in sorted(refs):
        if (row := await find_image(store, ref, who)) is not None:
            await check_image(request, row.id, name="" if row.id.startswith(ref) else ref)
