"""Applies the rule of access to work of any kind, as the table of kinds describes it.

Handlers call these checks themselves. A workspace is closed to operators too, and in a cluster
where all is shared, so an owner's rule, which is skipped for both, would not do.
"""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import identity_of
from hostd.api.auth.ownership import check_access
from hostd.api.auth.parts import auth_parts
from hostd.control.work.index import WorkIndex
from hostd.errors import PermissionDeniedError
from hostd.model.sharing import Access
from hostd.model.work import WorkInfo


def check_may_see(index: WorkIndex, request: web.Request, work: WorkInfo) -> None:
    """Refuse another person's private work, unless an admin asks."""
    if not index.is_visible(work, identity_of(request)):
        raise PermissionDeniedError(
            f"{work.kind} {work.named_id} belongs to {work.owner} and is private",
            hint="only its owner and admins may see a private workspace and what runs in it",
        )


async def check_work(
    index: WorkIndex, request: web.Request, work: WorkInfo, needed: Access
) -> None:
    """Refuse work that is not shared far enough, such as to ``see`` its log or to ``change`` it."""
    check_may_see(index, request, work)
    check_access(request, await index.kind_of(work).thing(auth_parts(request).store, work), needed)
