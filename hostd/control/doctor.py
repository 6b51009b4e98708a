"""All checks of ``doctor``: the runtime's, and whether the builder can have its base image."""

from __future__ import annotations

from hostd.build import base, base_archive
from hostd.config import Config
from hostd.model import DoctorCheck
from hostd.runtime.checks import check_host


def all_checks(config: Config) -> list[DoctorCheck]:
    """Every finding, in the order in which a person reads them. Blocks."""
    return [*check_host(config), check_base_image(config)]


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
