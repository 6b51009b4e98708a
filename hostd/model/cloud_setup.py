"""What administrators send to add, change, check and bake cloud pools."""

from __future__ import annotations

from typing import Any, Literal

from msgspec import UNSET, UnsetType

from hostd.model.base import Record, Reply
from hostd.model.cloud import Finding, MachineType, PoolInfo, ProviderName


class AccessKey(Record, frozen=True, kw_only=True, tag_field="kind", tag="access_key"):
    """Of an IAM user of AWS."""

    id: str
    secret: str

    def __repr__(self) -> str:
        return f"AccessKey({self.id})"


class ServiceAccount(Record, frozen=True, kw_only=True, tag_field="kind", tag="service_account"):
    """From the key file of a service account of Google."""

    email: str
    private_key: str
    token_uri: str = "https://oauth2.googleapis.com/token"  # noqa: S105

    def __repr__(self) -> str:
        return f"ServiceAccount({self.email})"


Credentials = AccessKey | ServiceAccount


class PoolChange(Record, frozen=True, kw_only=True):
    """Fields of ``Pool``; those that are left out stay."""

    credentials: Credentials | UnsetType = UNSET
    zones: tuple[str, ...] | UnsetType = UNSET
    types: tuple[MachineType, ...] | UnsetType = UNSET
    is_spot: bool | UnsetType = UNSET
    image: str | UnsetType = UNSET
    disk_gib: int | UnsetType = UNSET
    subnets: tuple[str, ...] | UnsetType = UNSET
    firewall: str | UnsetType = UNSET
    """Empty: hostd makes its own."""
    lab_addresses: tuple[str, ...] | UnsetType = UNSET
    """Empty: the leader finds out."""
    ssh_port: int | UnsetType = UNSET
    peer_port: int | UnsetType = UNSET
    max: int | UnsetType = UNSET
    min: int | UnsetType = UNSET
    spare: int | UnsetType = UNSET
    idle_s: float | UnsetType = UNSET
    burst_after_s: float | UnsetType = UNSET
    lifetime_s: float | UnsetType = UNSET
    budget_day: float | UnsetType | None = UNSET
    budget_month: float | UnsetType | None = UNSET
    user_budget_day: float | UnsetType | None = UNSET
    user_budget_month: float | UnsetType | None = UNSET
    egress_price: float | UnsetType = UNSET
    users: tuple[str, ...] | UnsetType = UNSET
    is_paused: bool | UnsetType = UNSET


class PoolRequest(PoolChange, frozen=True, kw_only=True):
    """A new pool. It also needs credentials, types, ``max`` and a budget for the day or month."""

    name: str
    provider: ProviderName
    region: str
    project: str = ""
    endpoint_url: str = ""


class PoolSetup(Reply, frozen=True, kw_only=True):
    """A pool that was added or changed, and what its check found."""

    name: str
    info: PoolInfo
    findings: list[Finding]


class CheckRequest(Record, frozen=True, kw_only=True):
    """How far a pool is checked."""

    launch: bool = False
    """Also with an instance, which is paid for."""


class CloudEvent(Reply, frozen=True, kw_only=True):
    """A line of a check or a bake. The last one is ``done`` or ``failed``."""

    type: Literal["finding", "step", "done", "failed"]
    text: str = ""
    finding: Finding | None = None
    problem: dict[str, Any] | None = None
