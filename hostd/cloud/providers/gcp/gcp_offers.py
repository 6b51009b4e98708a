"""What Compute Engine can launch for a pool: its types with their zones, subnet and images.

A type whose GPUs are chosen apart is written ``n1-standard-8:nvidia-tesla-t4:1``.
"""

from __future__ import annotations

import re
from typing import Any

from msgspec import UNSET

from hostd.cloud.providers.common import baked_name, check_disk, check_zones, did_you_mean
from hostd.cloud.providers.gcp.gcp_api import Api, last
from hostd.cloud.providers.provider import CloudError
from hostd.model.cloud import MachineType, Offer, Pool

GPU_IMAGE = (
    "projects/ubuntu-os-accelerator-images/global/images/family/"
    "ubuntu-accelerator-2404-{}-with-nvidia-580"
)
CPU_IMAGE = "projects/ubuntu-os-cloud/global/images/family/ubuntu-2404-lts-{}"
LOCAL_DISK_GIB = 375
"""The size of each Local SSD of the types with GPUs. Some others have larger ones."""
_GPUS = {
    "nvidia-tesla-t4": ("T4", 16),
    "nvidia-tesla-p4": ("P4", 8),
    "nvidia-tesla-p100": ("P100", 16),
    "nvidia-tesla-v100": ("V100 16GB", 16),
    "nvidia-tesla-a100": ("A100 40GB", 40),
    "nvidia-a100-80gb": ("A100 80GB", 80),
    "nvidia-l4": ("L4", 24),
    "nvidia-h100-80gb": ("H100 80GB", 80),
    "nvidia-h100-mega-80gb": ("H100 80GB", 80),
    "nvidia-h200-141gb": ("H200", 141),
    "nvidia-b200": ("B200", 180),
    "nvidia-rtx-pro-6000": ("RTX PRO 6000", 96),
}
"""Model and GiB; the API tells neither."""


def split_type(name: str) -> tuple[str, str, int]:
    """The machine type in a pool's type, and the GPUs that are added to it."""
    found = re.fullmatch(r"([a-z][-a-z0-9]*)(?::([-a-z0-9]+):([1-9]\d?))?", name)
    if found is None:
        raise CloudError(
            "setup",
            f"{name} is no machine type of GCE",
            hint="write g2-standard-4, or with added GPUs n1-standard-8:nvidia-tesla-t4:1",
        )
    return found[1], found[2] or "", int(found[3] or 0)


def resource(url: str) -> str:
    """A resource's URL from ``projects/`` on."""
    return url[url.index("projects/") :] if "projects/" in url else url


async def region_of(api: Api, pool: Pool) -> dict[str, Any]:
    """The pool's region, with its zones and quotas."""
    try:
        return await api.call("GET", f"regions/{pool.region}")
    except CloudError as error:
        if error.cause not in ("notFound", "invalid"):
            raise
    # This fails too if it is the project that does not exist.
    known = [each["name"] for page in await api.pages("regions") for each in page.get("items", ())]
    raise CloudError(
        "setup", f"GCE has no region {pool.region}", hint=did_you_mean(pool.region, known)
    )


async def subnet_of(api: Api, pool: Pool) -> dict[str, Any]:
    """A subnet spans its region, so a pool has one."""
    if len(pool.subnets) > 1:
        raise CloudError("setup", "a pool on GCE has one subnet", hint="give --subnet once")
    name = pool.subnets[0] if pool.subnets else "default"
    path = resource(name) if "/" in name else f"regions/{pool.region}/subnetworks/{name}"
    if (found := await api.find(path)) is None:
        raise CloudError(
            "setup",
            f"project {pool.project} has no subnet {name} in {pool.region}",
            hint="give one with --subnet",
        )
    return found


async def offers(api: Api, pool: Pool) -> tuple[Offer, ...]:
    """See ``Provider.offers``."""
    zones = check_zones(pool, map(last, (await region_of(api, pool))["zones"]))
    subnet = resource((await subnet_of(api, pool))["selfLink"])
    found: list[Offer] = []
    images: dict[tuple[bool, str], tuple[str, bool]] = {}
    for kind in pool.types:
        places = await _places(api, pool, kind, zones)
        if kind.price is None:
            raise CloudError(
                "setup",
                f"{kind.name} has no price: GCE does not tell it, and the budget needs one",
                hint=f"give it in dollars an hour, GPUs included, as --type {kind.name}=PRICE",
            )
        for zone, facts in places.items():
            gpu = _gpu(kind.name, facts)
            architecture = "aarch64" if facts.get("architecture") == "ARM64" else "x86_64"
            if (key := (bool(gpu), architecture)) not in images:
                images[key] = await _image(api, pool, *key)
            local_disks = facts.get("bundledLocalSsds", {}).get("partitionCount", 0)
            found.append(
                Offer(
                    type=kind.name,
                    zone=zone,
                    is_spot=pool.is_spot,
                    price=kind.price,
                    cpu=facts["guestCpus"],
                    memory_mib=facts["memoryMb"],
                    architecture=architecture,
                    image=images[key][0],
                    is_baked=images[key][1],
                    subnet=subnet,
                    local_disk_gib=local_disks * LOCAL_DISK_GIB or UNSET,
                    **gpu,
                )
            )
    return tuple(found)


async def _places(
    api: Api, pool: Pool, kind: MachineType, zones: list[str]
) -> dict[str, dict[str, Any]]:
    """The machine type as each zone describes it that has it, and its added GPUs."""
    machine, added, count = split_type(kind.name)
    places = {}
    for zone in zones:
        if facts := await api.find(f"zones/{zone}/machineTypes/{machine}"):
            places[zone] = facts
    if not places:
        pages = await api.pages(f"zones/{zones[0]}/machineTypes")
        known = [each["name"] for page in pages for each in page.get("items", ())]
        raise CloudError(
            "setup",
            f"no zone of the pool in {pool.region} has machine type {machine}",
            hint=did_you_mean(machine, known),
        )
    for zone in list(places) if added else ():
        gpu = await api.find(f"zones/{zone}/acceleratorTypes/{added}")
        if gpu is None or gpu["maximumCardsPerInstance"] < count:
            del places[zone]
    if not places or (added and not machine.startswith("n1-")):
        raise CloudError(
            "setup",
            f"no zone of the pool in {pool.region} adds {count} {added} to {machine}",
            hint="only N1 types take GPUs; `gcloud compute accelerator-types list` shows where",
        )
    return places


def _gpu(name: str, facts: dict[str, Any]) -> dict[str, Any]:
    """The fields of an offer that describe its GPUs."""
    _, kind, count = split_type(name)
    for each in facts.get("accelerators", ()):
        kind, count = each["guestAcceleratorType"], each["guestAcceleratorCount"]
    if not kind.startswith("nvidia-"):
        return {}
    model, gib = _GPUS.get(kind, (kind.removeprefix("nvidia-").replace("-", " ").upper(), 0))
    return {"gpu_model": f"NVIDIA {model}", "gpus": count, "gpu_memory_mib": gib * 1024}


async def _image(api: Api, pool: Pool, has_gpus: bool, architecture: str) -> tuple[str, bool]:
    """What such a machine boots, and whether it is baked. A family is resolved to one image."""
    name = baked_name(pool, has_gpus=has_gpus, architecture=architecture)
    baked = await api.find(f"global/images/{name}")
    if baked and baked["status"] == "READY" and int(baked["diskSizeGb"]) <= pool.disk_gib:
        return resource(baked["selfLink"]), True
    debian = "arm64" if architecture == "aarch64" else "amd64"
    path = resource(pool.image) or (GPU_IMAGE if has_gpus else CPU_IMAGE).format(debian)
    if (image := await api.find(path if "/" in path else f"global/images/{path}")) is None:
        raise CloudError(
            "setup",
            f"GCE has no image {path}",
            hint="give --image NAME, or projects/PROJECT/global/images/family/FAMILY;"
            " it needs Ubuntu 24.04 or the like, and for GPUs NVIDIA's driver",
        )
    check_disk(pool, image["name"], int(image["diskSizeGb"]))
    return resource(image["selfLink"]), False
