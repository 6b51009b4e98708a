"""The provider for Amazon EC2."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any, Literal

from hostd.clock import Clock, scaled
from hostd.cloud.providers import common
from hostd.cloud.providers.aws import aws_check, aws_firewall, aws_offers
from hostd.cloud.providers.aws.aws_api import Api, filters, tagged
from hostd.cloud.providers.common import CLUSTER_TAG, LAUNCH_TAG, POOL_TAG, findings_of, guarded
from hostd.cloud.providers.provider import Account, CloudError
from hostd.model.cloud import Finding, Instance, LaunchRequest, Offer, Pool
from hostd.model.cloud_setup import AccessKey

_STATES: dict[str, Literal["pending", "running", "stopped", "ending", "gone"]] = {
    "pending": "pending",
    "running": "running",
    "stopping": "stopped",
    "stopped": "stopped",
    "shutting-down": "ending",
    "terminated": "gone",
}


def open_account(pool: Pool, cluster: str, key: AccessKey, clock: Clock) -> Account:
    """The entry for ``providers.open_provider``."""
    return EC2(pool, cluster, key, clock)


def _instance(found: dict[str, Any]) -> Instance:
    tags = {each["Key"]: each["Value"] for each in found.get("Tags", ())}
    return Instance(
        id=found["InstanceId"],
        launch_id=tags.get(LAUNCH_TAG, ""),
        pool=tags.get(POOL_TAG, ""),
        zone=found["Placement"]["AvailabilityZone"],
        state=_STATES[found["State"]["Name"]],
        public_address=found.get("PublicIpAddress", ""),
        private_address=found.get("PrivateIpAddress", ""),
        created_at_us=common.microseconds(found["LaunchTime"]),
        reason=found.get("StateReason", {}).get("Message", "").removeprefix("pending"),
    )


def _arguments(request: LaunchRequest) -> dict[str, Any]:
    """Of ``RunInstances``. They come from the request alone: a token holds for equal ones only."""
    offer = request.offer
    tags = {CLUSTER_TAG: request.cluster, LAUNCH_TAG: request.id, POOL_TAG: request.pool}
    tags["Name"] = f"hostd-{request.id}"
    disk = {"VolumeSize": request.disk_gib, "VolumeType": "gp3", "DeleteOnTermination": True}
    interface = {
        "DeviceIndex": 0,
        "SubnetId": offer.subnet,
        "AssociatePublicIpAddress": True,
        "DeleteOnTermination": True,
        **({"Groups": [request.firewall]} if request.firewall else {}),
    }
    spot = {"SpotInstanceType": "one-time", "InstanceInterruptionBehavior": "terminate"}
    market = {"InstanceMarketOptions": {"MarketType": "spot", "SpotOptions": spot}}
    return {
        "ClientToken": request.id,
        "MinCount": 1,
        "MaxCount": 1,
        "ImageId": offer.image,
        "InstanceType": offer.type,
        "UserData": request.user_data,
        "NetworkInterfaces": [interface],
        "BlockDeviceMappings": [{"DeviceName": offer.root_device, "Ebs": disk}],
        "InstanceInitiatedShutdownBehavior": "terminate",
        # One hop: containers do not reach the metadata service, which has the user data.
        "MetadataOptions": {"HttpTokens": "required", "HttpPutResponseHopLimit": 1},
        "TagSpecifications": tagged(tags, "instance", "volume", "network-interface"),
        **(market if offer.is_spot else {}),
    }


class EC2:
    """See ``Account``."""

    def __init__(self, pool: Pool, cluster: str, key: AccessKey, clock: Clock) -> None:
        self._pool, self._cluster, self._clock = pool, cluster, clock
        self._api = Api(pool, key)

    @guarded
    async def offers(self) -> tuple[Offer, ...]:
        """See ``Provider``."""
        return await aws_offers.offers(self._api, self._pool, self._clock)

    @guarded
    async def launch(self, request: LaunchRequest) -> Instance:
        """See ``Provider``."""
        try:
            answer = await self._api.call("ec2", "run_instances", **_arguments(request))
        except CloudError as error:
            if error.cause.startswith("Idempotent"):
                try:
                    listed = await self.list()
                except CloudError:
                    listed = ()
                for instance in listed:
                    if instance.launch_id == request.id:
                        return instance
            raise
        # The answer may come before the tags are on it.
        tags = tagged({LAUNCH_TAG: request.id, POOL_TAG: request.pool}, "instance")[0]["Tags"]
        return _instance({**answer["Instances"][0], "Tags": tags})

    @guarded
    async def list(self) -> tuple[Instance, ...]:
        """See ``Provider``."""
        own = filters({f"tag:{CLUSTER_TAG}": self._cluster})
        found = await self._api.every(
            "describe_instances", "Reservations", Filters=own, MaxResults=1_000
        )
        return tuple(_instance(each) for reservation in found for each in reservation["Instances"])

    @guarded
    async def terminate(self, instance: Instance) -> None:
        """See ``Provider``. One a call: a wrong id fails all others of its request."""
        try:
            await self._api.call("ec2", "terminate_instances", InstanceIds=[instance.id])
        except CloudError as error:
            if error.cause != "InvalidInstanceID.NotFound":
                raise

    @guarded
    async def console(self, instance: Instance) -> str:
        """See ``Provider``."""
        ask = ("ec2", "get_console_output")
        try:
            answer = await self._api.call(*ask, InstanceId=instance.id, Latest=True)
        except CloudError as error:
            if error.cause != "UnsupportedOperation":  # Types from before Nitro.
                raise
            answer = await self._api.call(*ask, InstanceId=instance.id)
        return str(answer.get("Output", ""))[-common.CONSOLE_CHARACTERS :]

    async def check(self) -> tuple[Finding, ...]:
        """See ``Provider``."""
        api, pool = self._api, self._pool
        offers: tuple[Offer, ...] = ()

        async def account() -> AsyncIterator[Finding]:
            nonlocal offers
            await self.list()
            yield common.passed("account", f"the key opens {pool.region}")
            offers = await self.offers()

        findings = await findings_of("account", account())
        if not offers:
            return tuple(findings)
        parts = [
            *(
                ("rights", aws_check.may_launch(api, self._trial(offer)))
                for offer in {offer.type: offer for offer in offers}.values()
            ),
            ("rights", aws_check.may_terminate(api, pool, self._cluster)),
            ("quota", aws_check.quotas(api, pool, offers)),
            ("price", aws_check.prices(api, pool)),
            ("network", aws_check.routes(api, pool)),
            ("image", aws_check.old_images(api)),
            *([("firewall", aws_check.firewall(api, pool))] if pool.firewall else []),
        ]
        for found in await asyncio.gather(*(findings_of(*part) for part in parts)):
            findings += found
        return tuple(dict.fromkeys(findings))

    def _trial(self, offer: Offer) -> dict[str, Any]:
        pool = self._pool
        request = LaunchRequest(
            id="check",
            cluster=self._cluster,
            pool=pool.name,
            offer=offer,
            disk_gib=pool.disk_gib,
            firewall=pool.firewall,
            lifetime_s=60,
            user_data="#!/bin/sh\npoweroff\n",
        )
        return _arguments(request)

    @guarded
    async def open_firewall(self) -> str:
        """See ``Account``."""
        return await aws_firewall.open_firewall(self._api, self._pool, self._cluster)

    @guarded
    async def make_image(self, instance: Instance, offer: Offer) -> str:
        """See ``Account``."""
        api = self._api
        name = common.baked_name(
            self._pool, has_gpus=bool(offer.gpus), architecture=offer.architecture
        )
        # A name is taken once: by a bake that failed, or one for a larger disk.
        for earlier in await aws_offers.own_images(api, name):
            if earlier["State"] in ("available", "pending"):
                raise CloudError(
                    "setup",
                    f"image {name} exists as {earlier['ImageId']} ({earlier['State']})",
                    hint="to bake again, deregister it and delete its snapshot",
                )
            await api.call("ec2", "deregister_image", ImageId=earlier["ImageId"])
        made = await api.call(
            "ec2",
            "create_image",
            InstanceId=instance.id,
            Name=name,
            NoReboot=True,
            TagSpecifications=tagged({CLUSTER_TAG: self._cluster}, "image", "snapshot"),
        )
        for _ in range(round(common.IMAGE_WAIT_S / common.IMAGE_LOOK_S)):
            try:
                images = await aws_offers.own_images(api, name)
            except CloudError as error:
                if error.kind == "setup":
                    raise
                images = []
            for image in images:
                if image["ImageId"] != made["ImageId"] or image["State"] == "pending":
                    continue
                if image["State"] == "available":
                    return str(image["ImageId"])
                why = image.get("StateReason", {}).get("Message", image["State"])
                raise CloudError("setup", f"AWS could not make image {name}: {why}")
            await asyncio.sleep(scaled(common.IMAGE_LOOK_S))
        raise CloudError("unknown", f"image {made['ImageId']} was not ready in time")

    async def close(self) -> None:
        """See ``Provider``."""
        self._api.close()
