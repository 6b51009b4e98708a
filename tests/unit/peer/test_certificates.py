"""Certificates of custom domains: renewed in time, shown by every host, never taken for a host's."""

import datetime
import ssl
from contextlib import suppress

import pytest

from hostd.clock import SystemClock
from hostd.config import WebConfig
from hostd.errors import AuthError
from hostd.peer.certificates import DomainCertificates
from hostd.peer.trust import Trust, verify_pinned
from hostd.store import Sealer, Store

NAME = "a.lab.test"


class Earlier(SystemClock):
    days = 0

    def wall_us(self):
        return super().wall_us() - self.days * 86_400_000_000


def shown_by(host, trust):
    """The certificate that a client sees and accepts."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = host.context(trust.server_context()).wrap_bio(up, down, server_side=True)
    context = ssl.create_default_context(cadata=trust.ca_certificate)
    client = context.wrap_bio(down, up, server_hostname=NAME)
    for side in (client, server) * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return client.getpeercert(binary_form=True)


async def test_another_host_shows_what_the_leader_renews_and_it_is_no_hosts(tmp_path):
    trust = Trust.found(tmp_path, "cl-1", "h-1", datetime.datetime.now(datetime.UTC))
    clock, config = Earlier(), WebConfig(custom_domains="lab.test")
    store = await Store.open(tmp_path / "state.db", clock=SystemClock(), ballast_bytes=0)
    parts = {"store": store, "sealer": Sealer("5e" * 32), "clock": clock}
    leader, other = DomainCertificates(config, **parts), DomainCertificates(config, **parts)
    seen = []
    try:
        for days in (250, 20, 0):
            clock.days = days
            await leader.renew(trust, [NAME, "bank.example"])
            await other.load()
            seen.append(shown_by(other, trust))
        assert list(await store.certificates.all()) == [NAME]
    finally:
        await store.close()
    assert seen[0] == seen[1] != seen[2]
    with pytest.raises(AuthError, match="web port"):
        verify_pinned(seen[2], trust.ca_certificate, trust.ca_pin)
