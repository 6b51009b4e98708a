"""How a browser gets to the tools of a workspace."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from hostd.model.base import Record, Reply

LocalName = Annotated[str, Meta(pattern=r"^[a-z0-9-]{1,63}\.[0-9a-f]{16,63}\.localhost$")]
"""A name for one run of ``hostctl workspace open``. Its second label is random."""


class BrowserLinkRequest(Record, frozen=True, kw_only=True):
    """Make a link that lets one browser into a workspace."""

    tool: Literal["jupyter", "code", "terminal", "tensorboard"] | None = None
    """None leads to a page that offers all of them."""
    local_name: LocalName | None = None
    """The name under which the client carries connections. None means the lab's own address."""
    local_port: Annotated[int, Meta(ge=1, le=65_535)] = 80


class BrowserLink(Reply, frozen=True, kw_only=True):
    """A link that works once."""

    url: str
    ends_at_us: int


class BrowserAccess(Reply, frozen=True, kw_only=True):
    """Whether the caller's browser can reach workspaces without ``hostctl``."""

    is_direct: bool
    hint: str = ""
    """What an admin must set up for that."""


class ToolStatus(Reply, frozen=True, kw_only=True):
    """How far the server of a tool is."""

    state: Literal["starting", "ready", "failed"]
    log: str = ""
    """The end of what its installation and its server have printed."""
