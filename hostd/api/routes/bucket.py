"""Routes for the garbage of the lab's bucket or NAS."""

from __future__ import annotations

from aiohttp import web

from hostd.api.route import route
from hostd.api.routes.events import add_to_event
from hostd.control.storage.external.garbage import BucketGarbage
from hostd.model.disk import BucketCollected, BucketCollection, BucketCollectRequest


@route(
    "PUT /bucket/collection",
    public=False,
    role="admin",
    event="set whether the bucket's garbage is collected",
)
async def set_bucket_collection(
    garbage: BucketGarbage, request: web.Request, wanted: BucketCollection
) -> BucketCollection:
    """Turn the collection of the bucket's garbage on or off."""
    await garbage.switch(wanted)
    add_to_event(request, ": on" if wanted.is_on else ": off")
    return wanted


@route("POST /bucket/gc", public=False, grows=True, role="operator", event="cleaned the bucket")
async def collect_bucket_garbage(
    garbage: BucketGarbage, wanted: BucketCollectRequest
) -> BucketCollected:
    """Collect the bucket's garbage now."""
    return await garbage.collect(wanted.grace_s, dry_run=wanted.dry_run)
