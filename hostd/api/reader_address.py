"""Makes the addresses in a reply fit the machine of the person who reads it.

Only the host that a client has reached knows under which name it did. That host describes the
reader in a header, which travels with the request to the leader and to a sandbox's host.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from typing import Protocol

import msgspec
from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.admission import caller_of, workspace_of
from hostd.config import Config
from hostd.ids import HostId
from hostd.model import SandboxInfo, Tunnel
from hostd.peer.people import ANY_ADDRESS, OPEN_THE_WEB, PeopleTLS, is_beyond_loopback

READER = "Hostd-Reader"


class Reader(msgspec.Struct, frozen=True):
    """How a client has reached the cluster."""

    host_id: str
    name: str
    """The name or address of that host which works for the client."""
    web_url: str = ""
    """That host's web port, if other machines can reach it."""
    is_remote: bool = False
    """The client is on another machine."""
    is_workspace: bool = False
    """The client runs in a workspace, whose loopback is not its host's."""
    models_url: str = ""
    """Where that workspace reaches the served models, if it does."""
    local_web_url: str = ""
    """That host's web port on its loopback, if the client runs there, outside of containers."""

    @property
    def web_origin(self) -> str:
        """Where the client reaches that host's web port, whoever leads; empty if it does not."""
        return self.web_url or self.local_web_url


class ContainerGateway(Protocol):
    """The port of this host that its containers can reach."""

    def models_origin(self) -> str:
        """Return where they reach the served models; empty if they do not."""


@dataclass(frozen=True)
class ReaderAddresses:
    """Chooses the addresses of this host that the reader of a reply can use."""

    config: Config
    host_id: HostId
    tls: PeopleTLS
    gateway: ContainerGateway

    def reader_of(self, request: web.BaseRequest) -> Reader:
        """Return the reader of the reply. A forged header misleads only its own sender."""
        with contextlib.suppress(KeyError, msgspec.DecodeError):
            return msgspec.json.decode(request.headers[READER], type=Reader)
        asked = ""
        with contextlib.suppress(ValueError):
            asked = (
                (request.url.host or "") if request.remote else ""
            )  # A unix socket has no remote.
        name, listen = self.tls.name_for(asked), self.config.web.listen
        is_open = bool(listen) and is_beyond_loopback(listen)
        is_workspace = isinstance(request, web.Request) and bool(workspace_of(request))
        is_remote = bool(request.remote) and is_beyond_loopback(f"{request.remote}:0")
        is_local = not (is_remote or is_workspace or caller_of(request))
        return Reader(
            host_id=self.host_id,
            name=name,
            web_url=self.tls.url_at(listen, name) if is_open else "",
            is_remote=is_remote,
            local_web_url=self.tls.url_at(listen) if listen and is_local and not is_open else "",
            is_workspace=is_workspace,
            models_url=self.gateway.models_origin() if is_workspace else "",
        )

    def loopback_hint(self, reader: Reader, port: int | str) -> str:
        """Return the advice for a reader who cannot reach a port of this host.

        Empty if they can.
        """
        listen = self.config.web.listen
        is_here = reader.host_id == self.host_id
        if reader.is_workspace and not (listen and is_beyond_loopback(listen)):
            return (
                f"port {port} is open on a host's loopback only, which a workspace cannot reach:"
                f" ask an admin to {OPEN_THE_WEB}, and to list it with"
                " hostctl cluster set runtime.open_addresses"
            )
        if (listen and is_beyond_loopback(listen)) or (is_here and not reader.is_remote):
            return ""
        name = reader.name if is_here else self.tls.name_for()
        return (
            f"port {port} is open on the loopback of {name} only: run ssh -L"
            f" {port}:127.0.0.1:{port}"
            f" {name} first, or ask an admin to {OPEN_THE_WEB}"
        )

    def tunnel_for(self, request: web.BaseRequest, tunnel: Tunnel) -> Tunnel:
        """Return a tunnel of this host with the address that the reader can use."""
        reader = self.reader_of(request)
        if tunnel.host not in ANY_ADDRESS:
            return replace(tunnel, hint=self.loopback_hint(reader, tunnel.host_port))
        is_here = reader.host_id == self.host_id
        return replace(tunnel, host=reader.name if is_here else self.tls.name_for())

    def sandbox_for(self, request: web.BaseRequest, info: SandboxInfo) -> SandboxInfo:
        """Return a sandbox with the addresses that the reader can use."""
        return replace(info, tunnels=[self.tunnel_for(request, each) for each in info.tunnels])
