"""Finds how much of this machine is left to containers by its desktop and its other programs."""

from __future__ import annotations

import os
from pathlib import Path

from hostd.config import RuntimeConfig
from hostd.errors import ConfigError
from hostd.model.hosts import MEMORY_SHARE
from hostd.peer.host_memory import host_memory

MIB = 2**20
CONTAINERS_MIB_MIN = 256
ARC_STATISTICS = Path("/proc/spl/kstat/zfs/arcstats")


def containers_limit_bytes(config: RuntimeConfig) -> int:
    """Return the most memory that all containers may hold together."""
    return int(host_memory().total * MEMORY_SHARE) - config.desktop_memory_mib * MIB


def check_desktop(config: RuntimeConfig) -> None:
    """Raise ConfigError if the desktop would leave nothing to containers."""
    hint = "lower it; hostctl host cordon keeps all work off a host"
    cores = os.cpu_count() or 1
    if config.desktop_cpu >= cores:
        text = f"runtime.desktop_cpu is {config.desktop_cpu}, and this host has {cores} cores"
        raise ConfigError(text, hint=hint)
    if config.desktop_memory_mib and containers_limit_bytes(config) < CONTAINERS_MIB_MIN * MIB:
        setting = f"runtime.desktop_memory_mib is {config.desktop_memory_mib}"
        raise ConfigError(f"{setting}, which leaves no memory to containers", hint=hint)


def outside_bytes(containers_bytes: int) -> int:
    """Return the memory that the system and other programs hold, without caches that give way."""
    memory = host_memory()
    return max(int(memory.total - memory.available) - _zfs_cache_bytes() - containers_bytes, 0)


def _zfs_cache_bytes() -> int:
    """Return what ZFS would give back. The kernel does not count its cache as available."""
    try:
        rows = [line.split() for line in ARC_STATISTICS.read_text().splitlines()]
    except OSError:
        return 0
    values = {row[0]: int(row[2]) for row in rows if len(row) == 3 and row[2].isdecimal()}
    return max(values.get("size", 0) - values.get("c_min", 0), 0)
