"""Proxy: how containers in Modal's cloud get a fixed address. Those of a lab have their host's."""

from __future__ import annotations

from hostd.sdk.arguments import checked_class, refusing
from hostd.sdk.options import check_name


@refusing("client", "get_dashboard_url", "hydrate", "object_id")
@checked_class
class Proxy:
    """For ``proxy=``, which is ignored with a warning."""

    def __init__(self, name: str) -> None:
        self.name = check_name("proxy name", name)

    @staticmethod
    def from_name(name: str, *, environment_name: str | None = None) -> Proxy:
        """Nothing is looked up."""
        return Proxy(name)
