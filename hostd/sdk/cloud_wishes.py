"""``cloud=`` and ``region=``: they choose among the cluster's cloud pools."""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import urlencode

from hostd.errors import (
    InvalidError,
    PermissionDeniedError,
)
from hostd.sdk.modal_names.differences import warn

if TYPE_CHECKING:
    from typing import Any

    from hostd.sdk.client import Client

LENGTH_MAX, REGIONS_MAX = 64, 100


def cloud_fields(what: str, cloud: object, region: Any) -> dict[str, object]:
    """The keywords as the API takes them; InvalidError if one is no text."""
    regions = list(region) if isinstance(region, (list, tuple, set)) else [region] * bool(region)
    for name, text in (("cloud", cloud or "auto"), *(("region", each) for each in regions)):
        if not isinstance(text, str) or not 0 < len(text) <= LENGTH_MAX:
            raise InvalidError(
                f"{what}: {name} is {text!r:.80}, expected a name",
                hint="such as cloud='aws' or region='us-east'; hostctl cloud list shows the pools",
            )
    if len(regions) > REGIONS_MAX:
        raise InvalidError(f"{what}: region has {len(regions)} names, at most {REGIONS_MAX} go")
    given = {"cloud": cloud, "regions": sorted(regions)}
    return {key: value for key, value in given.items() if value}


def warn_if_unmatched(fields: dict[str, Any], client: Client) -> None:
    """Warn if the wishes among these fields mean none of the cluster's pools."""
    cloud, regions = fields.get("cloud", "auto"), fields.get("regions", [])
    query = urlencode({"cloud": cloud, "region": regions}, doseq=True)
    try:
        pools = client.request("GET", f"/api/v1/cloud/pools?{query}")["items"]
    except PermissionDeniedError:  # In a container.
        return
    if not pools and cloud not in ("never", "only") and (regions or cloud != "auto"):
        named = [f"cloud={cloud}"] * (cloud != "auto") + [f"region={each}" for each in regions]
        warn(f"the cluster has no cloud pool for {', '.join(named)}: this runs on its own hosts")
