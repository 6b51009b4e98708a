"""What EC2 can launch for a pool: its types with their zones, subnets, images and prices."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import Any

from msgspec import UNSET

from hostd.clock import Clock
from hostd.cloud.providers.aws.aws_api import DENIED, Api, filters
from hostd.cloud.providers.common import baked_name, check_disk, check_zones, did_you_mean
from hostd.cloud.providers.provider import CloudError
from hostd.model.cloud import MachineType, Offer, Pool

GPU_IMAGE = "/aws/service/deeplearning/ami/{}/base-oss-nvidia-driver-gpu-ubuntu-24.04/latest/ami-id"
CPU_IMAGE = "/aws/service/canonical/ubuntu/server/24.04/stable/current/{}/hvm/ebs-gp3/ami-id"
_ARCHITECTURES = {"x86_64": "x86_64", "arm64": "aarch64"}
"""EC2's names, and the kernel's."""


async def subnets_of(api: Api, pool: Pool) -> list[dict[str, Any]]:
    """The pool's subnets, all of one network."""
    if pool.subnets:
        found = await api.every("describe_subnets", "Subnets", SubnetIds=list(pool.subnets))
    else:
        default = filters({"default-for-az": "true"})
        found = await api.every("describe_subnets", "Subnets", Filters=default)
    if not found:
        raise CloudError(
            "setup",
            f"the account has no default network in {pool.region}",
            hint="give --subnet, once for each zone",
        )
    if len(networks := {each["VpcId"] for each in found}) > 1:
        raise CloudError(
            "setup",
            f"the pool's subnets are in several networks: {', '.join(sorted(networks))}",
            hint="give subnets of one VPC",
        )
    return found


async def offers(api: Api, pool: Pool, clock: Clock) -> tuple[Offer, ...]:
    """See ``Provider.offers``."""
    zones = await api.every("describe_availability_zones", "AvailabilityZones")
    wanted = check_zones(pool, (each["ZoneName"] for each in zones))
    subnets = {each["AvailabilityZone"]: each["SubnetId"] for each in await subnets_of(api, pool)}
    found: list[Offer] = []
    images: dict[tuple[bool, str], tuple[dict[str, Any], bool]] = {}
    for kind in pool.types:
        facts = await _type(api, pool, kind.name)
        has_it = await _offerings(api, "availability-zone", kind.name)
        places = sorted({each["Location"] for each in has_it} & {*wanted} & subnets.keys())
        if not places:
            where = ", ".join(sorted(each["Location"] for each in has_it)) or "none"
            raise CloudError(
                "setup",
                f"{kind.name} is in none of the pool's zones that have a subnet",
                hint=f"zones of {pool.region} that have it: {where}",
            )
        gpu = _gpu(facts)
        architecture = _architecture(facts)
        if (key := (bool(gpu), architecture)) not in images:
            images[key] = await _image(api, pool, *key)
        image, is_baked = images[key]
        prices = await _prices(api, pool, kind, places, clock)
        found += (
            Offer(
                type=kind.name,
                zone=zone,
                is_spot=pool.is_spot,
                price=price,
                cpu=facts["VCpuInfo"]["DefaultVCpus"],
                memory_mib=facts["MemoryInfo"]["SizeInMiB"],
                architecture=_ARCHITECTURES[architecture],
                image=image["ImageId"],
                is_baked=is_baked,
                subnet=subnets[zone],
                root_device=image["RootDeviceName"],
                local_disk_gib=_local_disk_gib(facts) or UNSET,
                **gpu,
            )
            for zone, price in prices.items()
        )
    return tuple(found)


async def _offerings(api: Api, location: str, name: str = "") -> list[dict[str, Any]]:
    only = {"Filters": filters({"instance-type": name})} if name else {}
    return await api.every(
        "describe_instance_type_offerings", "InstanceTypeOfferings", LocationType=location, **only
    )


async def _type(api: Api, pool: Pool, name: str) -> dict[str, Any]:
    try:
        return (await api.every("describe_instance_types", "InstanceTypes", InstanceTypes=[name]))[
            0
        ]
    except CloudError as error:
        if not error.cause.startswith("InvalidInstanceType"):
            raise
    known = (each["InstanceType"] for each in await _offerings(api, "region"))
    raise CloudError(
        "setup", f"{pool.region} has no machine type {name}", hint=did_you_mean(name, known)
    )


def _architecture(facts: dict[str, Any]) -> str:
    for name in _ARCHITECTURES:
        if name in facts["ProcessorInfo"]["SupportedArchitectures"]:
            return name
    raise CloudError("setup", f"{facts['InstanceType']} does not run Linux", hint="choose another")


def _local_disk_gib(facts: dict[str, Any]) -> int:
    """Return the size of a type's instance store, if that is NVMe: only that is always attached."""
    store = facts.get("InstanceStorageInfo", {})
    is_nvme = store.get("NvmeSupport") == "required"
    return int(store.get("TotalSizeInGB", 0)) * 10**9 // 2**30 if is_nvme else 0


def _gpu(facts: dict[str, Any]) -> dict[str, Any]:
    """The fields of an offer that describe its GPUs."""
    for gpu in facts.get("GpuInfo", {}).get("Gpus", ()):
        if gpu["Manufacturer"] != "NVIDIA" or gpu.get("GpuPartitionSize", 1) < 1:
            raise CloudError(
                "setup",
                f"{facts['InstanceType']} has no whole GPU of NVIDIA, and hostd uses no others",
                hint="choose another, such as g6.xlarge",
            )
        memory_mib = gpu["MemoryInfo"]["SizeInMiB"]
        model = f"NVIDIA {gpu['Name']}"
        # Users tell these apart by their memory, as the driver's names do.
        model += f" {round(memory_mib / 1024)}GB" if gpu["Name"] in ("A100", "H100", "V100") else ""
        return {"gpu_model": model, "gpus": gpu["Count"], "gpu_memory_mib": memory_mib}
    return {}


async def own_images(api: Api, name: str) -> list[dict[str, Any]]:
    """The account's images of this name, which may have a ``*``."""
    wanted = filters({"name": name})
    return await api.every("describe_images", "Images", Owners=["self"], Filters=wanted)


def _size_gib(image: dict[str, Any]) -> int:
    disks = image.get("BlockDeviceMappings", ())
    roots = (each for each in disks if each["DeviceName"] == image["RootDeviceName"])
    return max((each.get("Ebs", {}).get("VolumeSize", 0) for each in roots), default=0)


async def _image(
    api: Api, pool: Pool, has_gpus: bool, architecture: str
) -> tuple[dict[str, Any], bool]:
    """What such a machine boots, and whether it is baked."""
    name = baked_name(pool, has_gpus=has_gpus, architecture=_ARCHITECTURES[architecture])
    for image in await own_images(api, name):
        if image["State"] == "available" and _size_gib(image) <= pool.disk_gib:
            return image, True
    image_id = pool.image
    if not image_id:
        debian = architecture.replace("x86_64", "amd64")
        path = GPU_IMAGE.format(architecture) if has_gpus else CPU_IMAGE.format(debian)
        image_id = (await api.call("ssm", "get_parameter", Name=path))["Parameter"]["Value"]
    try:
        found = await api.every("describe_images", "Images", ImageIds=[image_id])
    except CloudError as error:
        if not error.cause.startswith("InvalidAMIID"):
            raise
        found = []
    if not found or found[0]["Architecture"] != architecture:
        raise CloudError(
            "setup",
            f"{pool.region} has no image {image_id} for {architecture}",
            hint="an AMI's id holds in one region; without --image, Ubuntu 24.04 is used",
        )
    check_disk(pool, image_id, _size_gib(found[0]))
    return found[0], False


async def list_price(api: Api, region: str, name: str) -> float | None:
    """Dollars for an hour on demand; None when AWS does not tell this key."""
    wanted = {
        "regionCode": region,
        "instanceType": name,
        "operatingSystem": "Linux",
        "tenancy": "Shared",
        "preInstalledSw": "NA",
        "capacitystatus": "Used",
    }
    terms = [{"Type": "TERM_MATCH", "Field": key, "Value": value} for key, value in wanted.items()]
    try:
        answer = await api.call("pricing", "get_products", ServiceCode="AmazonEC2", Filters=terms)
    except CloudError as error:
        if error.cause in DENIED:
            return None
        raise
    prices = (
        float(dimension["pricePerUnit"].get("USD", 0))
        for product in answer["PriceList"]
        for term in json.loads(product)["terms"].get("OnDemand", {}).values()
        for dimension in term["priceDimensions"].values()
    )
    # Blocks of reserved capacity are listed too, at no price.
    return max(prices, default=0) or None


async def _prices(
    api: Api, pool: Pool, kind: MachineType, zones: list[str], clock: Clock
) -> dict[str, float]:
    """Of each of these zones that sells the type."""
    if kind.price is not None:
        return dict.fromkeys(zones, kind.price)
    prices: dict[str, float] = {}
    if pool.is_spot:
        history = await api.every(
            "describe_spot_price_history",
            "SpotPriceHistory",
            InstanceTypes=[kind.name],
            ProductDescriptions=["Linux/UNIX"],
            StartTime=datetime.fromtimestamp(clock.wall_us() / 1e6, UTC),
        )
        history.sort(key=lambda each: each["Timestamp"])
        latest = {each["AvailabilityZone"]: float(each["SpotPrice"]) for each in history}
        prices = {zone: latest[zone] for zone in zones if latest.get(zone)}
    elif price := await list_price(api, pool.region, kind.name):
        prices = dict.fromkeys(zones, price)
    if not prices:
        raise CloudError(
            "setup",
            f"AWS tells no price of {kind.name} in {pool.region}, and the budget needs one",
            hint=f"give it in dollars an hour, as --type {kind.name}=PRICE"
            + ("" if pool.is_spot else ", or allow pricing:GetProducts"),
        )
    return prices
