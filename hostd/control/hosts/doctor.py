"""All checks of ``doctor``: the runtime's, the builder's base image, and etcd if it is used."""

from __future__ import annotations

import asyncio

from hostd.build import base
from hostd.build.debian import base_archive
from hostd.config import Config
from hostd.control.hosts.store_directories import check_store_directories
from hostd.model import DoctorCheck
from hostd.peer.fence import fence_findings
from hostd.peer.people import OPEN_THE_WEB, is_beyond_loopback
from hostd.runtime.doctor.checks import check_host
from hostd.store.etcd import health


def all_checks(config: Config) -> list[DoctorCheck]:
    """Every finding, in the order in which a person reads them. Blocks."""
    etcd = asyncio.run(health.findings(config.store)) if config.store.engine == "etcd" else []
    return [
        *fence_findings(config.data_dir),
        *check_host(config),
        *check_store_directories(config),
        check_base_image(config),
        *check_web_port(config),
        *etcd,
    ]


def check_web_port(config: Config) -> list[DoctorCheck]:
    """Warn if laptops reach the API, but not the endpoints and tunnels that it tells them of."""
    api, web = config.api.listen, config.web.listen
    if not (api and web and is_beyond_loopback(api)) or is_beyond_loopback(web):
        return []
    found = f"other machines reach the API, but web.listen is {web}"
    why = "laptops cannot open web endpoints, nor the ports of sandboxes and notebooks"
    return [DoctorCheck(id="web_port", status="warn", found=found, why=why, fix=OPEN_THE_WEB)]


def check_base_image(config: Config) -> DoctorCheck:
    """Whether ``debian_slim()`` can be had, as far as that shows without the network."""
    obstacle = base.obstacle(config.build)
    if obstacle is not None and base_archive.bundled() is None:
        return DoctorCheck(
            id="base_image",
            status="warn",
            found=obstacle.text.removeprefix("the base image cannot be made: "),
            why=f"the first job needs {base.official_image_of(config.build)} to make the image",
            fix=obstacle.hint or "",
        )
    if obstacle is not None:
        return DoctorCheck(
            id="base_image",
            status="fail",
            found=obstacle.text,
            why="functions and jobs that name no other image need it",
            fix=obstacle.hint or "",
        )
    found = "in the bundle" if base_archive.bundled() else "mmdebstrap makes it at its first use"
    return DoctorCheck(id="base_image", status="ok", found=found)
