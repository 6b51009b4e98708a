"""What ``doctor`` and ``cluster check`` say of etcd: each endpoint is asked by itself."""

from __future__ import annotations

import asyncio
from typing import Literal

import msgspec

from hostd.config import StoreConfig
from hostd.errors import Error
from hostd.model import DoctorCheck
from hostd.store.etcd.gateway import FULL_HINT, Answer, Gateway, Header

UNSAFE_VERSIONS = ("3.5.0", "3.5.1", "3.5.2")
"""A member of these can lose a write in a crash (etcd's issue 13766)."""


class Status(msgspec.Struct, frozen=True):
    """What a member says of itself."""

    header: Header
    version: str = ""
    size_bytes: int = msgspec.field(default=0, name="dbSize")
    errors: list[str] = []


async def findings(config: StoreConfig) -> list[DoctorCheck]:
    """Whether this host can use etcd with these settings, and what is wrong."""
    try:
        gateway = Gateway(config)
    except Error as error:
        return [_finding("fail", str(error), "hostd does not start", error.hint or "")]
    try:
        asked = await asyncio.gather(*(_status(gateway, config, url) for url in config.urls))
    finally:
        await gateway.close()
    well = [each for each in asked if isinstance(each, Status)]
    why = "etcd bears fewer faults" if well else "nothing can be read or written"
    found = [
        _finding("warn" if well else "fail", str(each), why, each.hint or "")
        for each in asked
        if isinstance(each, Error)
    ]
    if well:
        size_mib = max(each.size_bytes for each in well) / 2**20
        text = (
            f"{len(well)} of {len(asked)} endpoints answer: {well[0].version}, {size_mib:.0f} MiB"
        )
        found = [_finding("ok", text), *found, *_faults(well)]
    if not config.certificate and not config.user:
        why = "whoever can reach etcd controls the cluster"
        fix = "give etcd --client-cert-auth, and set store.certificate"
        found.append(_finding("warn", "takes clients without a credential", why, fix))
    return found


async def _status(gateway: Gateway, config: StoreConfig, url: str) -> Status | Error:
    try:
        # A read needs etcd's majority, and our rights.
        await gateway.ask_one(url, "kv/range", {"key": f"{config.prefix}/".encode()}, Answer)
        return await gateway.ask_one(url, "maintenance/status", {}, Status)
    except Error as error:
        return error


def _faults(well: list[Status]) -> list[DoctorCheck]:
    found = []
    if len({each.header.cluster_id for each in well}) > 1:
        text, why = "the endpoints belong to different clusters", "only one has the log"
        found.append(_finding("fail", text, why, "correct store.endpoints"))
    for alarm in sorted({error.strip() for each in well for error in each.errors}):
        fix = FULL_HINT if "NOSPACE" in alarm else "see etcdctl alarm list and etcd's log"
        found.append(_finding("fail", alarm, "nothing can be written", fix))
    if unsafe := {each.version for each in well}.intersection(UNSAFE_VERSIONS):
        found.append(_finding("warn", min(unsafe), "this version can lose writes", "upgrade etcd"))
    return found


def _finding(
    status: Literal["ok", "warn", "fail"], found: str, why: str = "", fix: str = ""
) -> DoctorCheck:
    return DoctorCheck(id="etcd", status=status, found=found, why=why, fix=fix)
