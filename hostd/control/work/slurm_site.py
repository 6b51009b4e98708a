"""A site's partitions and QOS names, from the settings ``slurm.partitions`` and ``slurm.qos``."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import cast

from hostd.config import SlurmConfig
from hostd.errors import ConfigError, InvalidError
from hostd.model.allocations import WorkClass
from hostd.model.slurm import DEFAULT_PARTITION, SlurmPartition, SlurmWishes
from hostd.slurm import CommandError
from hostd.slurm.notation import duration_text, hosts_of, minutes_of

_CLASSES = ("normal", "nonpreemptible", "scavenger")
"""A name of the site cannot stand for ``urgent``, which is for operators."""


@dataclass(frozen=True, slots=True)
class QOS:
    """What a name of the site stands for. ``limit_s`` 0: any time."""

    work_class: WorkClass | None
    limit_s: int


@dataclass(frozen=True, slots=True)
class Site:
    """The settings, parsed. A partition's ``nodes`` are those that it names, or ``ALL``."""

    partitions: Mapping[str, SlurmPartition]
    qos: Mapping[str, QOS]

    @property
    def default(self) -> str:
        """Return the name of the partition of jobs that name none."""
        return next((e.name for e in self.partitions.values() if e.is_default), DEFAULT_PARTITION)

    def partitions_of(self, labels: Mapping[str, str]) -> list[SlurmPartition]:
        """Return all partitions with their hosts; ``labels`` has each host's label by its name."""
        found = []
        for name in filter(None, dict.fromkeys((self.default, *self.partitions, *labels.values()))):
            known = self.partitions.get(name) or SlurmPartition(name=name)
            nodes = [host for host, label in labels.items() if label == name or host in known.nodes]
            is_all = known.nodes == ["ALL"] or (name == DEFAULT_PARTITION and not known.nodes)
            found.append(
                SlurmPartition(
                    name=name,
                    nodes=list(labels) if is_all or not (nodes or known.nodes) else nodes,
                    is_default=name == self.default,
                    limit_s=known.limit_s,
                    default_s=known.default_s,
                )
            )
        return found

    def limits_of(self, wishes: SlurmWishes, work_class: str) -> dict[str, int]:
        """Return the time limits that bind a job, by whose they are."""
        names = (wishes.partition or self.default).split(",")
        each = [self.partitions[e].limit_s if e in self.partitions else 0 for e in names]
        found = {f"partition {','.join(names)}": max(each) if all(each) else 0}
        if (name := wishes.qos or work_class) in self.qos:
            found[f"QOS {name}"] = self.qos[name].limit_s
        return {whose: limit_s for whose, limit_s in found.items() if limit_s}

    def check_time(self, wishes: SlurmWishes, work_class: str, time_s: float) -> None:
        """Raise InvalidError if the job's partition or QOS does not allow this time limit."""
        for whose, limit_s in self.limits_of(wishes, work_class).items():
            if time_s > limit_s:
                raise InvalidError(
                    f"Requested time limit is invalid: {whose} allows {duration_text(limit_s)}",
                    hint="sinfo shows the limits of the partitions",
                    option="time",
                )


def site_of(config: SlurmConfig) -> Site:
    """Parse the settings; ConfigError names the entry that is malformed."""
    partitions, qos = {}, {}
    for name, text in config.partitions.items():
        key = f"slurm.partitions.{name}"
        given = _fields(key, text, ("Nodes", "MaxTime", "DefaultTime", "Default"))
        try:
            nodes = hosts_of(given.get("Nodes", ""))
        except CommandError as error:
            raise ConfigError(f"{key}: {error.text}") from None
        if (default := given.get("Default", "NO").upper()) not in ("YES", "NO"):
            raise ConfigError(f"{key} has Default={default}, expected YES or NO")
        partitions[name] = SlurmPartition(
            name=name,
            nodes=nodes,
            is_default=default == "YES",
            limit_s=_seconds(key, given, "MaxTime"),
            default_s=_seconds(key, given, "DefaultTime"),
        )
    if sum(each.is_default for each in partitions.values()) > 1:
        raise ConfigError("slurm.partitions has Default=YES more than once")
    for name, text in config.qos.items():
        given = _fields(key := f"slurm.qos.{name}", text, ("Class", "MaxWall"))
        if given.get("Class", "normal") not in _CLASSES:
            raise ConfigError(f"{key} has Class={given['Class']}, expected {', '.join(_CLASSES)}")
        qos[name] = QOS(
            cast("WorkClass | None", given.get("Class")), _seconds(key, given, "MaxWall")
        )
    return Site(partitions, qos)


def _fields(key: str, text: str, known: tuple[str, ...]) -> dict[str, str]:
    names, found = {each.lower(): each for each in known}, {}
    for word in text.split():
        name, _, value = word.partition("=")
        if name.lower() not in names or not value:
            raise ConfigError(f"{key} has {word!r}, expected {'=, '.join(known)}= with a value")
        found[names[name.lower()]] = value
    return found


def _seconds(key: str, given: Mapping[str, str], name: str) -> int:
    if (minutes := minutes_of(given.get(name, "0"))) is None:
        raise ConfigError(f"{key} has {name}={given[name]}, expected a time such as 2-00:00:00")
    return minutes * 60
