"""The lab's settings as the API shows and takes them."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from hostd.model.base import Record, Reply


class HostSetting(Reply, frozen=True, kw_only=True):
    """A host that does not take a setting from the lab."""

    host: str
    value: str
    source: str
    """The host's file, variable or command line, or that it has not restarted since the change."""


class LabSetting(Reply, frozen=True, kw_only=True):
    """One setting. Values are texts, in the form that a change takes."""

    id: str
    """Its key, such as ``limits.job_days``."""
    meaning: str
    value: str
    """The lab's value, or the default. A credential is replaced by ``(hidden)``."""
    default: str
    source: Literal["default", "lab"]
    in_effect: str
    """The value that the leader uses, which a host's own setting may make differ from ``value``."""
    changed_by: str = ""
    changed_at_us: int = 0
    choices: tuple[str, ...] = ()
    """All its values, if it has few."""
    is_secret: bool = False
    needs_restart: bool = False
    hosts: tuple[HostSetting, ...] = ()
    notes: tuple[str, ...] = ()
    """Why the value is not in effect on all hosts."""


class SettingChange(Record, frozen=True, kw_only=True):
    """A new value, written as in an environment variable."""

    value: Annotated[str, Meta(max_length=16_384)]


class SettingEffect(Reply, frozen=True, kw_only=True):
    """What a new value would delete."""

    deletes: int = 0
    """How many jobs, results of calls or images are older than a shorter retention."""
    text: str = ""
    """The same as a sentence. It is empty unless a retention gets shorter."""
