"""What would stop a launch on Compute Engine, found without one."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator

from hostd import __version__
from hostd.cloud.providers.common import failed, firewall_name, label, passed, quota_finding, warned
from hostd.cloud.providers.gcp.gcp_api import POLICY_HINT, QUOTA_HINT, Api
from hostd.cloud.providers.gcp.gcp_firewall import is_as_wanted, rules_of
from hostd.cloud.providers.gcp.gcp_offers import region_of
from hostd.cloud.providers.policy import GCE_TO_RUN
from hostd.cloud.providers.provider import CloudError
from hostd.model.cloud import Finding, Offer, Pool

_WITHOUT_CPU_QUOTA = ("a2", "a3", "a4", "g2", "g4")
"""Series that need only the quota of their GPUs."""


async def rights(api: Api, pool: Pool) -> AsyncIterator[Finding]:
    """GCE has no dry run, so the project is asked which permissions the account has."""
    try:
        granted = await api.granted(list(GCE_TO_RUN))
    except CloudError as error:
        hint = f"`hostctl cloud check {pool.name} --launch` shows them"
        yield warned("rights", f"the account's rights are not known: {error}", hint)
        return
    if missing := [each for each in GCE_TO_RUN if each not in granted]:
        yield failed("rights", f"the service account lacks {', '.join(missing)}", POLICY_HINT)
    else:
        yield passed("rights", "the service account may launch and delete instances")


def _metrics(offer: Offer, limits: dict[str, float]) -> dict[str, int]:
    """What one instance takes of each quota."""
    series = offer.type.partition("-")[0]
    needs = {}
    if series not in _WITHOUT_CPU_QUOTA:
        own = f"{series.upper()}_CPUS"
        needs[own if own in limits and series != "e2" else "CPUS"] = offer.cpu
    if offer.gpus:
        model = offer.gpu_model.upper().replace(" ", "_")
        if f"{model}_GPUS" not in limits:
            model = model.removesuffix("_40GB").removesuffix("_16GB")
        needs[f"{model}_GPUS"] = offer.gpus
    if offer.is_spot:  # It takes of the usual quota where the project has none for spot.
        for metric in list(needs):
            spot = "PREEMPTIBLE_" + (metric if metric.endswith("GPUS") else "CPUS")
            if limits.get(spot):
                needs[spot] = needs.pop(metric)
    return needs | ({"GPUS_ALL_REGIONS": offer.gpus} if offer.gpus else {})


async def quotas(api: Api, pool: Pool, offers: tuple[Offer, ...]) -> AsyncIterator[Finding]:
    """Of CPUs and GPUs in the region, and of GPUs in the project."""
    project, region = await api.call("GET", ""), await region_of(api, pool)
    listed = (*project.get("quotas", ()), *region.get("quotas", ()))
    limits = {each["metric"]: each["limit"] for each in listed}
    needs: defaultdict[str, dict[str, int]] = defaultdict(dict)
    for offer in offers:
        for metric, amount in _metrics(offer, limits).items():
            needs[metric][offer.type] = amount
    for metric, by_type in needs.items():
        if limits.get(metric, -1) >= 0:
            yield quota_finding(metric, limits[metric], by_type, pool, QUOTA_HINT)


async def firewall(api: Api, pool: Pool, cluster: str) -> AsyncIterator[Finding]:
    """Whether the rules that hostd made are still there."""
    if pool.firewall != firewall_name(cluster, pool):
        yield warned(
            "firewall",
            f"the rules for tag {pool.firewall} are your own, and not checked",
            f"they must let the lab reach ports {pool.ssh_port} and {pool.peer_port}",
        )
        return
    for name, rule in (await rules_of(api, pool, pool.firewall)).items():
        found = await api.find(f"global/firewalls/{name}")
        if found is None or not is_as_wanted(found, rule):
            hint = f"`hostctl cloud set {pool.name} --firewall ''` makes it again"
            yield failed("firewall", f"firewall rule {name} was changed or deleted", hint)
            return
    yield passed("firewall", f"the rules for tag {pool.firewall} let the lab in")


async def old_images(api: Api) -> AsyncIterator[Finding]:
    """Baked images of other versions are billed and never used."""
    for page in await api.pages("global/images"):
        for name in (each["name"] for each in page.get("items", ())):
            if name.startswith("hostd-") and not name.startswith(
                label(f"hostd-{__version__}") + "-"
            ):
                yield warned(
                    "image",
                    f"{name} was baked for another version of hostd, and is still billed",
                    f"gcloud compute images delete {name}",
                )
