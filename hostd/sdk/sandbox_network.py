"""The network of a sandbox: its tunnels, and the keywords that say what may pass."""

from __future__ import annotations

import re
import sys
from typing import TYPE_CHECKING, NamedTuple

from hostd.errors import InvalidError
from hostd.sdk.context import is_modal
from hostd.sdk.options import check_networks, whole_number

if TYPE_CHECKING:
    import ssl
    from collections.abc import Mapping, Sequence
    from typing import Any

DOMAIN = r"(\*|[a-z0-9_-]{1,63})(\.[a-z0-9_-]{1,63})*"
DOMAIN_LENGTH_MAX = 253


class Tunnel(NamedTuple):
    """An address that leads to a port of a container."""

    host: str
    port: int
    is_encrypted: bool = False
    ca: str = ""
    """Who signed its certificate (PEM); empty: it has that of the site, or none."""

    @property
    def url(self) -> str:
        """For a server that speaks HTTP."""
        return f"{'https' if self.is_encrypted else 'http'}://{self[0]}:{self.port}"

    @property
    def unencrypted_host(self) -> str:
        """Empty for an encrypted tunnel."""
        return "" if self.is_encrypted else self.host

    @property
    def unencrypted_port(self) -> int:
        """0 for an encrypted tunnel."""
        return 0 if self.is_encrypted else self.port

    @property
    def tcp_socket(self) -> tuple[str, int]:
        """Of an unencrypted tunnel, for ``socket.create_connection``."""
        if self.is_encrypted:
            raise InvalidError(
                f"tunnel {self.url} is encrypted",
                hint="use tls_socket, or ask for unencrypted_ports= or unencrypted=True",
            )
        return self.host, self.port

    @property
    def tls_socket(self) -> tuple[str, int]:
        """The same of an encrypted one."""
        if not self.is_encrypted:
            raise InvalidError(
                f"tunnel {self.url} is not encrypted",
                hint="use tcp_socket, or ask for encrypted_ports=",
            )
        return self[0], self.port

    def ssl_context(self) -> ssl.SSLContext:
        """For a client that checks its certificate."""
        import ssl

        context = ssl.create_default_context(cadata=self.ca or None)
        context.check_hostname = not self.ca  # Our CA signs for hosts of its cluster only.
        return context

    def __repr__(self) -> str:
        return f"<hostd.Tunnel {self.url}>"


class _NamedTunnel(Tunnel):
    """An encrypted tunnel under the name ``modal``, where programs expect it on port 443."""

    @property
    def host(self) -> str:
        from hostd.sdk.modal_names.tunnel_names import host_of

        return host_of(self)


class _LoopbackTunnel(_NamedTunnel):
    """An encrypted tunnel on the loopback whose ``url`` needs no trust in a certificate."""

    plain_port = 0

    @property
    def url(self) -> str:
        return f"http://{self[0]}:{self.plain_port}"


class SandboxConnectCredentials(NamedTuple):
    """What a client needs for an HTTP server in a sandbox."""

    url: str
    token: str
    tunnel: Tunnel


def warn_of_address(record: Mapping[str, Any]) -> None:
    """Say once what the host advises if a record's address does not work from this machine."""
    if (hint := record.get("hint")) and hint not in _warned:
        _warned.add(hint)
        print(f"hostd: {hint}", file=sys.stderr)  # noqa: T201 - it is for the person


_warned: set[str] = set()


def tunnel_of(record: Mapping[str, Any]) -> Tunnel:
    """From the API's record."""
    warn_of_address(record)
    tunnel = Tunnel(record["host"], record["host_port"], record["kind"] != "tcp", record["ca"])
    if is_modal() and tunnel.ca and record.get("plain_port"):
        tunnel = _LoopbackTunnel(*tunnel)
        tunnel.plain_port = record["plain_port"]
    elif is_modal() and tunnel.is_encrypted:
        tunnel = _NamedTunnel(*tunnel)
    return tunnel


def port_fields(plain: Sequence[int], tls: Sequence[int], h2: Sequence[int]) -> dict[str, object]:
    """Ports as a SandboxRequest has them; InvalidError."""
    ports, tls_ports, h2_ports = (
        {whole_number("port", port, 1, 65_535) for port in given} for given in (plain, tls, h2)
    )
    if twice := ports & (tls_ports | h2_ports):
        raise InvalidError(
            f"port {min(twice)} is both encrypted and unencrypted", hint="name it in one list"
        )
    return {
        "ports": sorted(ports),
        "tls_ports": sorted(tls_ports - h2_ports),
        "h2_ports": sorted(h2_ports),
    }


def policy_fields(
    networks: Sequence[str] | None,
    domains: Sequence[str] | None,
    *,
    inbound: Sequence[str] | None = None,
) -> dict[str, object]:
    """The allow-lists that were given, as the API names them; InvalidError."""
    fields: dict[str, object] = {
        name: check_networks(name, given)
        for name, given in (("cidr_allowlist", networks), ("inbound_cidr_allowlist", inbound))
        if given is not None
    }
    if domains is not None:
        fields["domain_allowlist"] = [_domain(each) for each in domains]
    return fields


def _domain(text: str) -> str:
    name = text.lower().removesuffix(".")
    if len(name) > DOMAIN_LENGTH_MAX or not re.fullmatch(DOMAIN, name):
        raise InvalidError(
            f"outbound_domain_allowlist has {text!r:.80}, expected a domain name",
            hint="such as example.org or *.example.org, without scheme or port",
        )
    return name
