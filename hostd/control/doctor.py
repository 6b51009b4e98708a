"""All checks of ``doctor``: the runtime's, the builder's base image, and etcd if it is used."""

from __future__ import annotations

import asyncio

from hostd.build import base, base_archive
from hostd.config import Config
from hostd.model import DoctorCheck
from hostd.runtime.checks import check_host
from hostd.store.etcd import health


def all_checks(config: Config) -> list[DoctorCheck]:
    """Every finding, in the order in which a person reads them. Blocks."""
    etcd = asyncio.run(health.findings(config.store)) if config.store.engine == "etcd" else []
    return [*check_host(config), check_base_image(config), *etcd]


def check_base_image(config: Config) -> DoctorCheck:
    """Whether ``debian_slim()`` can be had, as far as that shows without the network."""
    if (obstacle := base.obstacle(config.build)) is not None:
        return DoctorCheck(
            id="base_image",
            status="fail",
            found=obstacle.text,
            why="functions and jobs that name no other image need it",
            fix=obstacle.hint or "",
        )
    found = "in the bundle" if base_archive.bundled() else "mmdebstrap makes it at its first use"
    return DoctorCheck(id="base_image", status="ok", found=found)
