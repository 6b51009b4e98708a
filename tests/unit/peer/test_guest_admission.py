"""Admitting a guest: without a token, repeatedly, and with nothing secret."""

from __future__ import annotations

import ssl
import time

import pytest
from cryptography import x509

from hostd.clock import SystemClock
from hostd.errors import AuthError, ConflictError, InvalidError
from hostd.ids import GUEST_PREFIX, HostId, new_id
from hostd.peer import apply_pending
from hostd.peer.guest_admission import admit_guest, make_request, save_admission
from hostd.peer.trust import Trust, server_name_of, verify_pinned
from hostd.store.cloud.guests import REMOVED_KEPT_US, ExpireGuests

END_S = int(time.time()) + 7_200


async def admit(host, there, host_id=None, **changes):
    row = {"name": "g", "site": "aws/x", "address": "127.0.0.1:1", "private_address": "127.0.0.2:1"}
    return await admit_guest(
        host.cluster,
        host.store,
        SystemClock(),
        host_id=host_id or HostId(new_id(GUEST_PREFIX)),
        **{"request": make_request(there), "ends_at_us": END_S * 10**6, **row, **changes},
    )


def shake_hands(client: ssl.SSLContext, server: ssl.SSLContext, name: str) -> None:
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = client.wrap_bio(back, there, server_hostname=name), server.wrap_bio(there, back, True)
    for side in sides:
        with pytest.raises(ssl.SSLWantReadError):
            side.do_handshake()
    for side in sides:
        side.do_handshake()


async def test_each_step_may_be_repeated_and_the_guest_gets_no_key_of_the_lab(host, tmp_path):
    there = tmp_path / "there"
    first = await admit(host, there, labels={"pool": "p"})
    for _ in range(2):
        save_admission(there, await admit(host, there, first.host_id))
        apply_pending(there)
    row = await host.store.hosts.find(first.host_id)
    assert (row.role, row.site, row.private_address) == ("guest", "aws/x", "127.0.0.2:1")
    assert (row.labels, row.member) == ({"pool": "p"}, "")
    assert len(await host.store.hosts.all()) == 2
    files = {str(path.relative_to(there)) for path in there.rglob("*") if path.is_file()}
    assert files == {
        *("host-id", "hosts.json"),
        *("pki/ca.crt", "pki/guest.key", "pki/host.crt", "pki/host.key"),
    }
    certificate = x509.load_pem_x509_certificate((there / "pki/host.crt").read_bytes())
    assert abs(certificate.not_valid_after_utc.timestamp() - END_S) <= 1


async def test_hosts_trust_a_guests_certificate_and_clients_of_the_cluster_do_not(host, tmp_path):
    admission = await admit(host, tmp_path / "there")
    save_admission(tmp_path / "there", admission)
    apply_pending(tmp_path / "there")
    lab, guest = host.cluster.trust, Trust(tmp_path / "there/pki")
    name = server_name_of(guest.host_id)
    shake_hands(lab.client_context(), guest.server_context(), name)
    shake_hands(guest.client_context(), lab.server_context(), server_name_of(lab.host_id))
    laptop = ssl.create_default_context(cadata=lab.ca_certificate)
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(laptop, guest.server_context(), name)
    with pytest.raises(AuthError, match="not a host of this cluster"):
        shown = ssl.PEM_cert_to_DER_cert(admission.certificate)
        verify_pinned(shown, lab.ca_certificate, lab.ca_pin)


async def test_bad_admissions_are_refused(host, tmp_path):
    there = tmp_path / "there"
    with pytest.raises(AuthError, match="cannot be read"):
        await admit(host, there, request="nonsense")
    with pytest.raises(InvalidError, match="not the id of a guest"):
        await admit(host, there, host.cluster.host_id)
    with pytest.raises(InvalidError, match="lifetime"):
        await admit(host, there, ends_at_us=1)
    with pytest.raises(ConflictError, match="keys of its cluster"):
        make_request(host.config.data_dir)
    with pytest.raises(ConflictError, match="not for this machine's key"):
        save_admission(there, await admit(host, tmp_path / "another"))


async def test_a_guest_is_removed_when_its_certificate_ends_and_forgotten_later(host, tmp_path):
    guest = (await admit(host, tmp_path / "there")).host_id

    async def states_at(at_us):
        is_due = await host.store.guests.has_expired(at_us)
        await host.store.propose(ExpireGuests(at_us=at_us))
        assert not await host.store.guests.has_expired(at_us)
        rows = await host.store.hosts.all(removed=True)
        return is_due, [row.state for row in rows if row.id == guest]

    end_us = END_S * 10**6
    assert await states_at(end_us - 1) == (False, ["active"])
    assert await states_at(end_us + 1) == (True, ["removed"])
    with pytest.raises(ConflictError, match="was removed"):
        await admit(host, tmp_path / "there", guest)
    assert await states_at(end_us + REMOVED_KEPT_US + 1) == (True, [])
