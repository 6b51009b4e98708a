"""Custom domains: which names an app may claim, and the way to their certificates.

Browsers of a lab trust the cluster's CA, and the CA signs for every custom domain. So the
administrator says which there may be, and names of the cluster itself are never among them.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Sequence
from dataclasses import dataclass

from hostd.config import Config
from hostd.errors import AlreadyExistsError, InvalidError, PermissionDeniedError
from hostd.functions import Scheduler
from hostd.model import FunctionDefinition
from hostd.peer import Cluster
from hostd.peer.certificates import DomainCertificates
from hostd.peer.people import is_beyond_loopback
from hostd.peer.trust import SUFFIX

DOMAIN = re.compile(r"(?=.{1,253}$)([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z][a-z0-9-]{0,62}")
"""RFC 1123; the last part begins with a letter, so that no IP address is one."""


@dataclass(frozen=True)
class CustomDomains:
    """Checks the custom domains of apps, and renews their certificates."""

    config: Config
    cluster: Cluster
    dispatcher: Scheduler
    certificates: DomainCertificates

    def check_domains(self, functions: Sequence[FunctionDefinition]) -> None:
        """Refuse an app that may not have its custom domains; with ``Deployments.deploying`` held.

        Raises:
            InvalidError: one is no host name.
            PermissionDeniedError: it is not allowed, or the cluster's own.
            AlreadyExistsError: another endpoint has it.
        """
        specs = [each for f in functions for each in (f.spec.web, *(m.web for m in f.spec.methods))]
        seen = set()
        for domain in (name for spec in specs if spec is not None for name in spec.custom_domains):
            self._check_allowed(domain)
            if domain in seen:
                raise AlreadyExistsError(f"custom domain {domain} is named twice in this app")
            seen.add(domain)
            other = self.dispatcher.endpoints.find(domain)
            if other is not None and other.pool.function.app_id != functions[0].app_id:
                raise AlreadyExistsError(
                    f"custom domain {domain} belongs to app {other.pool.app_name}",
                    hint="stop that app, or deploy it without the domain",
                )

    def _check_allowed(self, domain: str) -> None:
        if not DOMAIN.fullmatch(domain):
            raise InvalidError(f"custom domain {domain[:80]!r} is no host name in small letters")
        if self._is_of_cluster(domain):
            raise PermissionDeniedError(
                f"custom domain {domain} is a name of the cluster itself",
                hint="choose one that is not below web.domain"
                " and does not begin with a host's name",
            )
        if not self.config.web.allows(domain):
            raise PermissionDeniedError(
                f"custom domain {domain} is not allowed on this cluster",
                hint="an administrator adds it, or a domain above it, to web.custom_domains",
            )

    def _is_of_cluster(self, domain: str) -> bool:
        rows = self.cluster.hosts.values()
        # Hosts are known by their short names, which any search domain may complete.
        names = (socket.gethostname(), "localhost", *(row.name for row in rows))
        return (
            f".{domain}".endswith((SUFFIX, f".{self.config.web.domain}"))
            or any(domain.partition(".")[0] == name.lower().partition(".")[0] for name in names)
            or any(domain == row.address.rpartition(":")[0].lower() for row in rows)
        )

    async def keep_certificates(self) -> None:
        """Keep a certificate for every custom domain, if TLS is spoken. Runs on the leader."""
        config = self.config.web
        if config.custom_domains and is_beyond_loopback(config.listen):
            trust = await self.cluster.found()
            await self.certificates.keep(trust, self.dispatcher.endpoints.domains)
