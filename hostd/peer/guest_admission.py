"""How a machine becomes a guest: without a token, over a way that the lab has opened.

    the machine                           the leader
      make_request   ── signing request ─▶  admit_guest
      save_admission ◀─ certificate, CA ──

Each step may be repeated. The machine's key never leaves it, and no secret of the lab reaches it.
"""

from __future__ import annotations

import datetime
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from hostd.errors import ConflictError, InvalidError
from hostd.ids import HostId, is_guest
from hostd.peer.joining import PKI, JoinReply, Pending, save_pending
from hostd.peer.trust import (
    Trust,
    is_certificate_of,
    key_text,
    load_key,
    new_key,
    sign_guest,
    signing_request,
    write_secret,
)
from hostd.store.cloud.guests import AdmitGuest

if TYPE_CHECKING:
    from hostd.clock import Clock
    from hostd.peer.cluster import Cluster
    from hostd.store import Store

KEY = "guest.key"
"""In ``pki``: the key of the signing request."""


class Admission(msgspec.Struct, frozen=True, kw_only=True):
    """All that a guest is told. None of it is secret."""

    cluster_id: str
    host_id: HostId
    certificate: str
    ca_certificate: str


def make_request(data_dir: Path) -> str:
    """A signing request (PEM) for this machine's key, which the first call makes.

    Raises:
        ConflictError: the machine is a member or a worker of a cluster.
    """
    pki = data_dir / PKI
    if Trust.exists(pki) and not is_guest(host_id := Trust(pki).host_id):
        raise ConflictError(
            f"{data_dir} is that of host {host_id}, which has the keys of its cluster",
            hint="a guest begins with an empty data directory",
        )
    data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    pki.mkdir(mode=0o700, exist_ok=True)
    if not (pki / KEY).exists():
        write_secret(pki / KEY, key_text(new_key()))
    return signing_request(load_key((pki / KEY).read_text()))


async def admit_guest(  # noqa: PLR0913 - the guest's row
    cluster: Cluster,
    store: Store,
    clock: Clock,
    *,
    host_id: HostId,
    request: str,
    name: str,
    site: str,
    address: str,
    private_address: str,
    ends_at_us: int,
    labels: Mapping[str, str] | None = None,
) -> Admission:
    """Record a guest, which the lab dials from now on, and sign its certificate. On a member.

    Args:
        host_id: ``new_id("hg")``.
        address, private_address: ``host:port`` for the lab, and for the guests of its site.
        ends_at_us: the end of the certificate, which is never renewed.

    Raises:
        AuthError: the request is not a signing request.
        ConflictError: the host was removed.
    """
    now_us = clock.wall_us()
    if not is_guest(host_id):
        raise InvalidError(f"{host_id} is not the id of a guest")
    if ends_at_us <= now_us:
        raise InvalidError(f"the lifetime of guest {host_id} is over")
    trust = await cluster.found()
    now, end = (
        datetime.datetime.fromtimestamp(us / 1e6, datetime.UTC) for us in (now_us, ends_at_us)
    )
    certificate = sign_guest(trust, request, host_id, now, end)
    await store.propose(
        AdmitGuest(
            at_us=now_us,
            id=host_id,
            name=name[:64],
            address=address,
            site=site,
            private_address=private_address,
            ends_at_us=ends_at_us,
            labels=dict(labels or {}),
        )
    )
    await cluster.refresh()
    return Admission(
        cluster_id=trust.cluster_id,
        host_id=host_id,
        certificate=certificate,
        ca_certificate=trust.ca_certificate,
    )


def save_admission(data_dir: Path, admission: Admission) -> None:
    """Let the next start of the daemon be that of this guest; nothing if it is that already.

    Raises:
        ConflictError: the certificate is not for this machine's signing request.
    """
    pki = data_dir / PKI
    key = (pki / KEY).read_text() if (pki / KEY).exists() else ""
    if not key or not is_certificate_of(admission.certificate, load_key(key)):
        raise ConflictError(
            f"the certificate of host {admission.host_id} is not for this machine's key",
            hint="admit it with the signing request that it makes",
        )
    if Trust.exists(pki) and Trust(pki).host_id == admission.host_id:
        return
    reply = JoinReply(
        cluster_id=admission.cluster_id,
        host_id=admission.host_id,
        role="guest",
        certificate=admission.certificate,
        hosts={},
    )
    save_pending(data_dir, Pending(reply=reply, ca_certificate=admission.ca_certificate, key=key))
