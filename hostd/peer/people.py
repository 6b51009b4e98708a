"""TLS for people: what the ports of API and web endpoints show to clients on other machines.

The site's own certificate when the configuration names one. Else the cluster's CA signs one for
the names and addresses of this host; clients know the CA by its fingerprint. It is good for servers
only, so nobody can pass as a host with it. Workers have no key of the CA and show their host's
certificate: hostctl and the SDK take it, browsers complain of its name.
"""

from __future__ import annotations

import asyncio
import datetime
import ipaddress
import re
import socket
import ssl
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

import psutil
from cryptography import x509

from hostd.carrier.tls import context_of
from hostd.errors import ConfigError, is_disk_full
from hostd.log import get_logger
from hostd.peer.joining import PKI
from hostd.peer.trust import (
    HOST_CERTIFICATE,
    HOST_KEY,
    curl_pin_of,
    key_text,
    make_ca,
    new_key,
    sign_server,
    write_secret,
)

if TYPE_CHECKING:
    from hostd.clock import Clock
    from hostd.config import Config
    from hostd.peer.cluster import Cluster

log = get_logger(__name__)

CERTIFICATE, KEY = "api.crt", "api.key"
LOOK_S = 60.0
"""How often a certificate is looked at: the site may have renewed it, or ours may be due."""
_PRIVATE_KEY = re.compile(rb"(?s)-----BEGIN ([A-Z ]*PRIVATE KEY)-----.*?-----END \1-----")
OPEN_THE_WEB = 'set web.listen = "0.0.0.0:7902" and restart hostd'


ANY_ADDRESS = ("0.0.0.0", "::", "[::]")  # noqa: S104 - compared with, not listened on


def is_beyond_loopback(listen: str) -> bool:
    """Whether other machines can reach a socket at this ``host:port``."""
    host = listen.rpartition(":")[0].strip("[]")
    try:
        return not ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host not in ("", "localhost")


def scheme_at(listen: str) -> str:
    """What servers at this ``host:port`` speak."""
    return "https" if is_beyond_loopback(listen) else "http"


class PeopleTLS:
    """The certificate that this host shows to people."""

    def __init__(self, config: Config, cluster: Cluster, clock: Clock) -> None:
        self._config = config
        self._cluster = cluster
        self._pki = config.data_dir / PKI
        self._clock = clock
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.pem = b""
        """The chain and the key of that context."""
        self._seen = 0.0
        self._names: list[str] = []
        """Those of our own certificate."""

    def name_for(self, asked: str = "") -> str:
        """Return this host's name for a client, which may have reached it under ``asked``.

        That name is known to work, so it is used if the certificate has it too.
        """
        name = f"[{asked}]" if ":" in asked else asked
        is_certified = self.is_of_site or asked in self._names
        if is_certified and is_beyond_loopback(f"{name}:0"):
            return name
        return self._cluster.name_for_people

    def url_at(self, listen: str, name: str = "") -> str:
        """Return the address of a server of this host; ``name`` is from ``name_for``."""
        host, _, port = listen.rpartition(":")
        if host in ANY_ADDRESS:
            host = name or self.name_for()
        return f"{scheme_at(listen)}://{host}:{port}"

    @property
    def is_of_site(self) -> bool:
        """Whether the site gave the certificate: clients find out by themselves whom to trust."""
        return bool(self._config.api.certificate)

    @property
    def ca_certificate(self) -> str:
        """Of the CA that signed what clients see (PEM); empty when they need none of ours."""
        trust = self._cluster.trust
        return trust.ca_certificate if trust is not None and not self.is_of_site else ""

    @property
    def ca_fingerprint(self) -> str:
        """As ``HOSTD_CA`` takes it; empty when there is nothing to say."""
        trust = self._cluster.trust
        return trust.ca_fingerprint if trust is not None and not self.is_of_site else ""

    @property
    def curl_pin(self) -> str:
        """The key that clients see, for curl; empty when they know the certificate without help."""
        if not self.ca_certificate:
            return ""
        return curl_pin_of(x509.load_pem_x509_certificate(self._files()[0].read_bytes()))

    async def context(self, listen: str) -> ssl.SSLContext | None:
        """For a server there; None when only this machine can reach it: TLS would protect nothing.

        Raises:
            ConfigError: the site's certificate cannot be used.
        """
        if not is_beyond_loopback(listen):
            return None
        if not self.is_of_site:
            await self._cluster.found()
        await self.look()
        return self._context

    async def for_tunnel(self) -> tuple[ssl.SSLContext, str]:
        """A new context with this host's certificate, and ``ca_certificate`` to check it with.

        Raises:
            ConfigError: the site's certificate cannot be used.
        """
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        if not self.is_of_site and self._cluster.trust is None:
            return context, self._load_temporary(context)
        await self.look()
        certificate, key = self._files()
        context.load_cert_chain(certificate, key if key.name else None)
        return context, self.ca_certificate

    def _load_temporary(self, context: ssl.SSLContext) -> str:
        """Use a CA for this one context; returns it.

        Making the cluster's CA would open the port for other hosts, which is up to an admin.
        """
        now = datetime.datetime.fromtimestamp(self._clock.wall_us() / 1e6, datetime.UTC)
        ca, ca_key = make_ca("hostd tunnel", now)
        key, names = new_key(), ["localhost", "127.0.0.1", "::1"]
        with tempfile.NamedTemporaryFile("w", dir=self._config.run_dir) as file:
            file.write(key_text(key) + sign_server(ca, ca_key, key.public_key(), names, now))
            file.flush()
            context.load_cert_chain(file.name)
        return ca

    async def run(self) -> None:
        """Use new certificates for new connections, until cancelled."""
        while True:
            await asyncio.sleep(LOOK_S)
            if self._seen:
                try:
                    await self.look()
                except ConfigError as error:
                    log.warning("the API keeps its old certificate", why=str(error))

    async def look(self) -> None:
        """Use the certificate that there is now, for new connections.

        Raises:
            ConfigError: the site's certificate cannot be used; the one before stays.
        """
        certificate, key = self._files()
        try:
            if (changed := certificate.stat().st_mtime) != self._seen:
                self._context.load_cert_chain(certificate, key if key.name else None)
                self.pem = _joined(certificate, key)
                self._seen = changed
        except (OSError, ssl.SSLError) as error:
            raise ConfigError(
                f"api.certificate {certificate} cannot be used: {error}",
                hint="api.certificate is a PEM file with the chain, api.key one with its key",
            ) from error

    def _files(self) -> tuple[Path, Path]:
        if self.is_of_site:
            return Path(self._config.api.certificate), Path(self._config.api.key)
        return self._own()

    def _own(self) -> tuple[Path, Path]:
        """A certificate by the cluster's CA; new at each start, for a new name, and when due."""
        trust = self._cluster.trust
        assert trust is not None, "found() made it"
        if trust.ca_key is None:
            return self._pki / HOST_CERTIFICATE, self._pki / HOST_KEY
        certificate, key = self._pki / CERTIFICATE, self._pki / KEY
        now = datetime.datetime.fromtimestamp(self._clock.wall_us() / 1e6, datetime.UTC)
        names = own_names(self._cluster, self._config.web.domain)
        is_new = not self._seen or not set(names) <= set(self._names)
        if is_new or trust.is_due(now, certificate.read_bytes()):
            names = self._names = list(dict.fromkeys([*names, socket.getfqdn()]))
            kept_key = key.read_bytes() if key.exists() else b""
            text, secret = trust.certificate_for_people(names, now, kept_key)
            try:
                if secret.encode() != kept_key:
                    write_secret(key, secret)
                write_secret(certificate, text)
            except OSError as error:
                is_usable = secret.encode() == kept_key and certificate.exists()
                if not (is_disk_full(error) and is_usable):
                    raise
                log.warning("the disk is full, so the API keeps its old certificate")
                self._names = []  # The next look tries again.
        return certificate, key


def _joined(certificate: Path, key: Path) -> bytes:
    """Return a chain and its key as one PEM text; ``ssl.SSLError`` if they do not fit."""
    chain = certificate.read_bytes()
    if key.name:
        # The key's file may hold a certificate too, which must not become a part of the chain.
        keys = _PRIVATE_KEY.finditer(key.read_bytes())
        chain = b"\n".join([*(each[0] for each in keys), chain])
    context_of(chain)  # The site may have replaced one of the files since they were loaded.
    return chain


def own_names(cluster: Cluster, domain: str) -> list[str]:
    """What people may call this host, and its web endpoints."""
    names = [cluster.address.rpartition(":")[0].strip("[]"), cluster.name_for_people.strip("[]")]
    names += [socket.gethostname(), "localhost", "127.0.0.1", "::1"]
    names += [domain, f"*.{domain}"] if domain else []
    for interface in psutil.net_if_addrs().values():
        names += [each.address for each in interface if each.family == socket.AF_INET]
    return list(dict.fromkeys(names))
