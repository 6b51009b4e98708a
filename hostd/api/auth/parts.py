"""What the access checks read about a request. Only the modules of this package use it.

Handlers call checks such as ``check_owner(request, ...)`` in the middle of their work. These find
their parts through the request, so that a handler does not need those parts itself.
"""

from __future__ import annotations

from dataclasses import dataclass

from aiohttp import web

from hostd.config import Config
from hostd.control.access.job_rights import JobRights
from hostd.control.hosts.host_directories import HostDirectories
from hostd.functions import Scheduler
from hostd.peer.guest_store import Lab
from hostd.runtime.attachments import Attachments
from hostd.store import Sealer, Store


@dataclass(frozen=True)
class AuthParts:
    """The parts that say who asks, and who owns what."""

    config: Config
    store: Store
    sealer: Sealer
    dispatcher: Scheduler
    attachments: Attachments
    host_directories: HostDirectories
    job_rights: JobRights
    lab: Lab | None


AUTH_PARTS = web.AppKey("auth_parts", AuthParts)


def auth_parts(request: web.Request) -> AuthParts:
    """Return the parts of the daemon that serves this request."""
    return request.app[AUTH_PARTS]
