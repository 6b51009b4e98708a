"""A RUN step as the leader hands it to the host that runs it."""

from __future__ import annotations

import msgspec

from hostd.build.mounts import MountOptions
from hostd.ids import ImageId
from hostd.model import Mount as ClusterMount
from hostd.model.allocations import HeldAllocation


class StepOrder(msgspec.Struct, frozen=True, kw_only=True):
    """All that a host must know to run a step; it adds its own site settings."""

    held: HeldAllocation
    text: str
    parent: ImageId
    args: tuple[str, ...]
    stdin: bytes | None
    script: bytes | None
    build_args: dict[str, str]
    """Variables that win over the site's."""
    env: dict[str, str]
    """Variables that win over all others."""
    workdir: str
    user: str
    mounts: list[tuple[MountOptions, ImageId | None]]
    """Each with the image that has its files at ``/files``."""
    secrets: dict[str, str]
    """Those that its mounts name, in base64."""
    volumes: tuple[ClusterMount, ...]
    environment: str
    has_network: bool
    has_sdk: bool
    shares_packages: bool
    empties_caches_for: str = ""
    """The id of the build, if its cache mounts begin empty."""
    package_cache: str = ""
    """Which of the user's caches for installers it gets."""
    passwords: tuple[str, ...] = ()
    """The passwords in the addresses of the step's command and variables."""


class BaseOrder(msgspec.Struct, frozen=True, kw_only=True):
    """Asks a host for the base image of its architecture. A ``StepOrder`` reads as a false one."""

    makes_base: bool = False
