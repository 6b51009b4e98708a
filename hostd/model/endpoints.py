"""Web endpoints: functions that answer HTTP requests."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from hostd.model.base import Name, Record, Reply


class EndpointInfo(Reply, frozen=True, kw_only=True):
    """A web endpoint; its id is its label."""

    id: str
    url: str
    kind: Literal["fastapi", "asgi", "wsgi", "server"]
    app_id: str
    app: str
    function_id: str
    function: str
    requires_proxy_auth: bool
    containers: int
    requests_queued: int
    requests_running: int
    custom_urls: list[str] = []
    """At its custom domains."""
    hint: str = ""
    """What the reader must do if ``url`` does not work from their machine."""


class EndpointLink(Reply, frozen=True, kw_only=True):
    """The addresses of a web endpoint, with a pass in each if the endpoint is private."""

    url: str
    url_by_path: str
    """It differs from ``url`` in a lab that has ``web.domain``."""
    custom_urls: list[str]
    ends_at_us: int
    """When the pass ends; 0 if there is none."""


class ProxyTokenRequest(Record, frozen=True, kw_only=True):
    """Make a token that opens the web endpoints of these environments."""

    environments: Annotated[tuple[Name, ...], Meta(min_length=1, max_length=100)] = ("main",)
    name: Annotated[str, Meta(max_length=200)] = ""
    """What it is for."""


class ProxyTokenInfo(Reply, frozen=True, kw_only=True):
    """A proxy auth token; its id is what the header Modal-Key takes."""

    id: str
    name: str
    environments: list[str]
    user: str
    """Who made it; empty: an admin of a host."""
    created_at_us: int
    expires_at_us: int = 0
    """With the token or session that made it; 0: never."""
    secret: str = ""
    """For the header Modal-Secret; told once, when it is made."""
    workspace: str = ""
    """The container of the workspace in which it was made, and with which it ends."""
