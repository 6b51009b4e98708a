"""The provider for Google Compute Engine."""

from __future__ import annotations

import asyncio
import re
import uuid
from collections.abc import AsyncIterator
from datetime import datetime
from typing import Any, Literal

from hostd.clock import Clock
from hostd.cloud.providers import common
from hostd.cloud.providers.common import (
    CLUSTER_TAG,
    LAUNCH_TAG,
    POOL_TAG,
    findings_of,
    guarded,
    label,
)
from hostd.cloud.providers.gcp import gcp_check, gcp_firewall, gcp_offers
from hostd.cloud.providers.gcp.gcp_api import EXISTS, NOT_FOUND, Api, failure_of, last
from hostd.cloud.providers.provider import Account, CloudError
from hostd.model.cloud import Finding, Instance, LaunchRequest, Offer, Pool
from hostd.model.cloud_setup import ServiceAccount

OPERATION_S = 60.0
"""After this a launch is ``unknown``, and its repetition waits for the same operation."""
RUN_S_MIN, RUN_S_MAX = 30, 120 * 86_400
_STATES: dict[str, Literal["pending", "running", "stopped", "ending"]] = {
    **dict.fromkeys(("PENDING", "PROVISIONING", "STAGING"), "pending"),
    **dict.fromkeys(("RUNNING", "REPAIRING"), "running"),
    **dict.fromkeys(("PENDING_STOP", "STOPPING", "DEPROVISIONING"), "ending"),
}
"""All others are stopped, TERMINATED too."""


def open_account(pool: Pool, cluster: str, account: ServiceAccount, clock: Clock) -> Account:
    """The entry for ``providers.open_provider``."""
    return GCE(pool, cluster, account, clock)


def _instance(found: dict[str, Any]) -> Instance:
    # Labels have no capitals or dots, so the metadata has the names as they are.
    items = {each["key"]: each.get("value") for each in found.get("metadata", {}).get("items", ())}
    names = found.get("labels", {}) | items
    interface = (found.get("networkInterfaces") or [{}])[0]
    return Instance(
        id=found["name"],
        launch_id=names.get(LAUNCH_TAG) or "",
        pool=names.get(POOL_TAG) or "",
        zone=last(found["zone"]),
        state=_STATES.get(found["status"], "stopped"),
        public_address=(interface.get("accessConfigs") or [{}])[0].get("natIP", ""),
        private_address=interface.get("networkIP", ""),
        created_at_us=common.microseconds(datetime.fromisoformat(found["creationTimestamp"])),
        reason=found.get("statusMessage", ""),
    )


def _is_incomplete(scope: dict[str, Any]) -> bool:
    """Return whether one zone's part of a listing may lack instances.

    A zone that fails has no instances and the code of its error, which may be any.
    """
    code = scope.get("warning", {}).get("code")
    if code in ("UNREACHABLE", "PARTIAL_SUCCESS"):
        return True
    return code not in (None, "NO_RESULTS_ON_PAGE") and not scope.get("instances")


def _body(request: LaunchRequest) -> dict[str, Any]:
    """Of ``instances.insert``. It names no service account, so the instance has no rights."""
    offer = request.offer
    machine, added, count = gcp_offers.split_type(offer.type)
    names = {CLUSTER_TAG: request.cluster, LAUNCH_TAG: request.id, POOL_TAG: request.pool}
    labels = {key: label(value)[:63] for key, value in names.items()}
    items = names | {"startup-script": request.user_data, "block-project-ssh-keys": "true"}
    # The newest series take no persistent disks.
    disk_type = "hyperdisk" if re.match(r"[a-z][4-9]|a3-ultra", machine) else "pd"
    disk = {
        "sourceImage": offer.image,
        "diskSizeGb": str(request.disk_gib),
        "diskType": f"zones/{offer.zone}/diskTypes/{disk_type}-balanced",
        "labels": labels,
    }
    gpus = {"acceleratorType": f"zones/{offer.zone}/acceleratorTypes/{added}"}
    public = {"type": "ONE_TO_ONE_NAT", "name": "External NAT"}
    return {
        "name": f"hostd-{label(request.id)}",
        "machineType": f"zones/{offer.zone}/machineTypes/{machine}",
        "guestAccelerators": [{**gpus, "acceleratorCount": count}] if added else [],
        "labels": labels,
        "metadata": {"items": [{"key": key, "value": value} for key, value in items.items()]},
        "tags": {"items": [request.firewall] if request.firewall else []},
        "disks": [{"boot": True, "autoDelete": True, "initializeParams": disk}],
        "networkInterfaces": [{"subnetwork": offer.subnet, "accessConfigs": [public]}],
        "scheduling": {
            "provisioningModel": "SPOT" if offer.is_spot else "STANDARD",
            "automaticRestart": False,
            # E2 on demand refuses TERMINATE, and so the others are left to their default.
            **({"onHostMaintenance": "TERMINATE"} if offer.gpus or offer.is_spot else {}),
            "maxRunDuration": {"seconds": str(min(max(request.lifetime_s, RUN_S_MIN), RUN_S_MAX))},
            "instanceTerminationAction": "DELETE",
        },
    }


class GCE:
    """See ``Account``."""

    def __init__(self, pool: Pool, cluster: str, account: ServiceAccount, clock: Clock) -> None:
        self._pool, self._cluster = pool, cluster
        self._api = Api(pool, account, clock)
        self._deletions: dict[str, dict[str, Any]] = {}
        """By instance, the operation that deletes it."""

    @guarded
    async def offers(self) -> tuple[Offer, ...]:
        """See ``Provider``."""
        return await gcp_offers.offers(self._api, self._pool)

    async def _insert(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """The launch's operation.

        A request id gives the same operation for ever, also one that was throttled. The next id
        is derived from that one, so that every leader comes to the same.
        """
        seed = body["name"]
        operation: dict[str, Any] = {}
        for _ in range(50):
            request_id = str(uuid.uuid5(uuid.NAMESPACE_URL, seed))
            operation = await self._api.call("POST", path, body, requestId=request_id)
            failure = failure_of(operation)
            if failure is None or failure.kind != "throttled":
                break
            seed = operation["name"]
        return operation

    async def _finish_insert(self, operation: dict[str, Any], path: str) -> None:
        """Wait for the operation that makes the instance at this path.

        An operation that has ended in an error of Google's own, such as INTERNAL_ERROR, is final:
        repeating the request would return the same operation. Unless it has made the instance
        nevertheless, it counts as a lack of capacity, so that the next zone is tried.
        """
        try:
            await self._api.finish(operation, OPERATION_S)
        except CloudError as error:
            if error.kind != "unknown" or not error.cause:  # Only a failed operation has a cause.
                raise
            try:
                is_made = await self._api.find(path) is not None
            except CloudError as other:
                raise CloudError("unknown", other.text, hint=other.hint) from None
            if not is_made:
                raise CloudError("no_capacity", error.text, cause=error.cause) from None

    @guarded
    async def launch(self, request: LaunchRequest) -> Instance:
        """See ``Provider``."""
        zone, body = request.offer.zone, _body(request)
        path = f"zones/{zone}/instances"
        try:
            await self._finish_insert(await self._insert(path, body), f"{path}/{body['name']}")
        except CloudError as error:
            if error.cause != EXISTS:
                raise
        try:
            found = await self._api.find(f"{path}/{body['name']}")
        except CloudError:
            found = None
        if found is not None:
            return _instance(found)
        # It was made, and listings will tell what became of it.
        return Instance(
            id=body["name"], launch_id=request.id, pool=request.pool, zone=zone, state="pending"
        )

    @guarded
    async def list(self) -> tuple[Instance, ...]:
        """See ``Provider``. Trouble in other regions does not matter."""
        labelled = f"labels.{CLUSTER_TAG}={label(self._cluster)}"
        # Without returnPartialSuccess, an outage of any zone in the world fails the whole listing.
        pages = await self._api.pages(
            "aggregated/instances", filter=labelled, returnPartialSuccess="true"
        )
        own = re.compile(rf"{re.escape(self._pool.region)}(-[a-z0-9]+)?")
        instances: list[Instance] = []
        for page in pages:
            silent = [*page.get("unreachables", ())]
            for scope, found in page.get("items", {}).items():
                if _is_incomplete(found):
                    silent.append(scope)
                if own.fullmatch(last(scope)):
                    instances += map(_instance, found.get("instances", ()))
            if zones := [last(scope) for scope in silent if own.fullmatch(last(scope))]:
                raise CloudError("unknown", f"Google cannot list the instances of {zones[0]} now")
        listed = {each.id for each in instances}
        self._deletions = {name: op for name, op in self._deletions.items() if name in listed}
        return tuple(instances)

    @guarded
    async def terminate(self, instance: Instance) -> None:
        """See ``Provider``. A deletion fails later, so the next call tells of that."""
        try:
            if earlier := self._deletions.pop(instance.id, None):
                operation = await self._api.look(earlier)
            else:
                operation = await self._api.call(
                    "DELETE", f"zones/{instance.zone}/instances/{instance.id}"
                )
            if failure := failure_of(operation):
                raise failure
            if operation["status"] != "DONE":
                self._deletions[instance.id] = operation
        except CloudError as error:
            if error.cause != NOT_FOUND:
                raise

    @guarded
    async def console(self, instance: Instance) -> str:
        """See ``Provider``."""
        path = f"zones/{instance.zone}/instances/{instance.id}/serialPort"
        answer = await self._api.call("GET", path, start=str(-common.CONSOLE_CHARACTERS))
        return str(answer.get("contents", ""))

    async def check(self) -> tuple[Finding, ...]:
        """See ``Provider``."""
        api, pool = self._api, self._pool
        offers: tuple[Offer, ...] = ()

        async def account() -> AsyncIterator[Finding]:
            nonlocal offers
            await self.list()
            yield common.passed("account", f"the key opens project {pool.project}")
            offers = await self.offers()

        findings = await findings_of("account", account())
        if not offers:
            return tuple(findings)
        parts = [
            ("rights", gcp_check.rights(api, pool)),
            ("quota", gcp_check.quotas(api, pool, offers)),
            ("image", gcp_check.old_images(api)),
            *(
                [("firewall", gcp_check.firewall(api, pool, self._cluster))]
                if pool.firewall
                else []
            ),
        ]
        for found in await asyncio.gather(*(findings_of(*part) for part in parts)):
            findings += found
        return tuple(findings)

    @guarded
    async def open_firewall(self) -> str:
        """See ``Account``."""
        return await gcp_firewall.open_firewall(self._api, self._pool, self._cluster)

    @guarded
    async def make_image(self, instance: Instance, offer: Offer) -> str:
        """See ``Account``. A boot disk has the name of its instance."""
        api, pool = self._api, self._pool
        name = common.baked_name(pool, has_gpus=bool(offer.gpus), architecture=offer.architecture)
        path = f"global/images/{name}"
        # A name is taken once: by a bake that failed, or one for a larger disk.
        if earlier := await api.find(path):
            if earlier["status"] != "FAILED":
                raise CloudError(
                    "setup",
                    f"image {name} exists ({earlier['status'].lower()})",
                    hint=f"to bake again: gcloud compute images delete {name}",
                )
            await api.finish(await api.call("DELETE", path), OPERATION_S)
        body = {
            "name": name,
            "sourceDisk": f"zones/{instance.zone}/disks/{instance.id}",
            "labels": {CLUSTER_TAG: label(self._cluster)},
            "storageLocations": [pool.region],
        }
        operation = await api.call("POST", "global/images", body, forceCreate="true")
        await api.finish(operation, common.IMAGE_WAIT_S)
        return f"projects/{pool.project}/{path}"

    async def close(self) -> None:
        """See ``Provider``."""
        await self._api.close()
