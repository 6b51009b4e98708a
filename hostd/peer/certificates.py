"""Certificates of custom domains: the leader obtains them, the state has them, all hosts show them.

A domain gets one by the cluster's CA at once. With ``web.acme_directory`` one of that CA takes its
place as soon as an order succeeds. The answer to an HTTP-01 challenge is made of its token and the
account alone, so any host can give it without knowing of the order. Keys never reach users.
"""

from __future__ import annotations

import asyncio
import datetime
import ssl
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from subprocess import PIPE

import msgspec

from hostd.carrier.tls import choosing_by_name, context_of
from hostd.clock import Clock
from hostd.config import WebConfig
from hostd.errors import ConnectionError, Error
from hostd.log import get_logger
from hostd.peer.trust import Trust, expiry_of, key_text, new_key, thumbprint
from hostd.store import Sealer, Store
from hostd.store.certificates import CreateACMEAccount, PutCertificate

log = get_logger(__name__)

LOOK_S = 1.0
"""For new domains, and for new certificates in the state."""
RETRY_US = 15 * 60 * 1_000_000
"""Let's Encrypt allows five failed validations of a name in an hour."""
ORDER_TIMEOUT_S = 180.0
"""The library waits 90 s for the CA's decision, and 45 s for one answer."""


class DomainCertificates:
    """One host's part in it; on the daemon's loop."""

    def __init__(self, config: WebConfig, *, store: Store, sealer: Sealer, clock: Clock) -> None:
        self._config = config
        self._store = store
        self._sealer = sealer
        self._clock = clock
        self._loaded: dict[str, bytes] = {}
        self._contexts: dict[str, ssl.SSLContext] = {}
        self.pems: dict[str, bytes] = {}
        """The chain and the key of each of these contexts."""
        self._retry_at_us: dict[str, int] = {}

    # --- every host -------------------------------------------------------------------------------

    def context(self, default: ssl.SSLContext) -> ssl.SSLContext:
        """For the web port: chooses the certificate by the name that a client asks for (SNI)."""
        return choosing_by_name(self._contexts, default)

    async def load(self) -> None:
        """Use the certificates that the state has now, for new connections."""
        for domain, sealed in (await self._store.certificates.all()).items():
            if self._loaded.get(domain) != sealed and self._config.allows(domain):
                self._loaded[domain] = sealed
                try:
                    pem = self._sealer.open(sealed)["pem"].encode()
                    self._contexts[domain] = context_of(pem)
                    self.pems[domain] = pem
                except (Error, OSError) as error:
                    log.warning("a certificate cannot be used", domain=domain, why=str(error))

    async def follow(self) -> None:
        """``load`` until cancelled."""
        while True:
            await asyncio.sleep(LOOK_S)
            await self.load()

    async def key_authorization(self, token: str) -> str | None:
        """The answer to an HTTP-01 challenge; None: this cluster never ordered anything."""
        sealed = await self._store.certificates.account()
        return None if sealed is None else f"{token}.{self._sealer.open(sealed)['thumbprint']}"

    # --- the leader -------------------------------------------------------------------------------

    async def keep(self, trust: Trust, domains: Callable[[], Iterable[str]]) -> None:
        """``renew`` until cancelled."""
        while True:
            await asyncio.sleep(LOOK_S)
            try:
                await self.renew(trust, domains())
            except Error as error:
                log.warning("certificates were not stored", why=str(error))

    async def renew(self, trust: Trust, domains: Iterable[str]) -> None:
        """Obtain the certificates that are missing or due; a failed order leaves what there is."""
        wanted = set(filter(self._config.allows, domains))
        known, now_us = self._store.certificates, self._clock.wall_us()
        issuer = self._config.acme_directory
        due = wanted - await known.fresh(issuer, now_us)
        now = datetime.datetime.fromtimestamp(now_us / 1e6, datetime.UTC)
        for domain in due - await known.valid(now_us) if issuer else due:
            await self._put(domain, "", *trust.certificate_for_people([domain], now))
        for domain in sorted(due) if issuer else ():
            if self._retry_at_us.get(domain, 0) <= self._clock.monotonic_us():
                self._retry_at_us[domain] = self._clock.monotonic_us() + RETRY_US
                try:
                    await self._put(domain, issuer, *await self._order(domain))
                except (Error, OSError, ValueError) as error:
                    log.warning("the ACME CA gave no certificate", domain=domain, why=str(error))

    async def _put(self, domain: str, issuer: str, chain: str, key: str) -> None:
        await self._store.propose(
            PutCertificate(
                at_us=self._clock.wall_us(),
                domain=domain,
                issuer=issuer,
                sealed=self._sealer.seal({"pem": key + chain}),
                expires_at_us=int(expiry_of(chain).timestamp() * 1e6),
            )
        )
        log.info("a domain has a new certificate", domain=domain, issuer=issuer or "cluster")
        await self.load()

    async def _order(self, domain: str) -> tuple[str, str]:
        while (account := await self._store.certificates.account()) is None:
            made = new_key()
            sealed = self._sealer.seal({"key": key_text(made), "thumbprint": thumbprint(made)})
            await self._store.propose(CreateACMEAccount(at_us=self._clock.wall_us(), sealed=sealed))
        key = key_text(new_key())
        chain = await _run_order(
            directory=self._config.acme_directory,
            ca_bundle=self._config.acme_ca_bundle,
            account_key=self._sealer.open(account)["key"],
            domain=domain,
            key=key,
        )
        return chain, key


async def _run_order(**arguments: str) -> str:
    program = Path(__file__).with_name("acme_order.py")
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-I", str(program), stdin=PIPE, stdout=PIPE, stderr=PIPE
    )
    try:
        async with asyncio.timeout(ORDER_TIMEOUT_S):
            chain, complaint = await process.communicate(msgspec.json.encode(arguments))
    except TimeoutError:
        raise ConnectionError(f"the order took more than {ORDER_TIMEOUT_S:g} s") from None
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
    if process.returncode:
        raise ConnectionError(complaint.decode(errors="replace").strip()[-1_000:])
    return chain.decode()
