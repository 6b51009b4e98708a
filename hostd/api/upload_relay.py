"""Passes the body of an upload on to the host that has room for it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from aiohttp import web

from hostd.api.auth.admission import is_from_host
from hostd.api.auth.unix_identity import author_of
from hostd.api.forwarding import Forwarder
from hostd.control.hosts.host_client import HERE
from hostd.control.objects.upload_hosts import UploadHosts
from hostd.errors import StorageFullError


def is_relayed(request: web.Request) -> bool:
    """Return whether another host has had this upload admitted, and has chosen this one for it."""
    return HERE in request.headers and is_from_host(request)


@dataclass(frozen=True)
class UploadRelay:
    """Lets the chosen host run the handler of an upload. This one only carries the bytes."""

    hosts: UploadHosts
    forwarder: Forwarder

    async def answer(
        self,
        request: web.Request,
        store_here: Callable[[], Awaitable[web.Response]],
        *,
        size: int | None,
        name: str = "",
        offset: int = 0,
    ) -> web.StreamResponse:
        """Have ``size`` bytes stored, which may continue the upload ``name`` at an offset."""

        async def here() -> web.Response:
            try:
                return await store_here()
            except StorageFullError as error:
                whole = None if size is None else offset + size
                raise await self.hosts.after_filling(error, whole) from error

        if is_relayed(request):
            return await here()
        owner = author_of(request)
        async with self.hosts.receiver(size, owner=owner, name=name, offset=offset) as host:
            if host == self.hosts.own:
                return await here()
            return await self.forwarder.forward(request, host, path=request.path_qs)
