"""Tells a build which hosts can take its work, so that the image suits their processors."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal

_FIELDS = ("gpu", "cpu", "memory_mib", "hosts", "labels", "cloud", "regions", "nodes", "spread")


class WorkNeeds:
    """The part of a request for work that decides where it can run."""

    def __init__(
        self,
        kind: Literal["function", "job", "sandbox", "shell", "workspace"],
        request: Mapping[str, Any],
    ) -> None:
        self.record: dict[str, Any] = {key: request[key] for key in _FIELDS if request.get(key)}
        """It is empty for work that fits anywhere."""
        if isinstance(mounts := request.get("mounts"), list) and mounts:
            self.record["mounts"] = mounts  # A function's volumes are looked up after its build.
        if request.get("tunnels"):
            self.record["has_tunnels"] = True
        if self.record or kind == "workspace":
            self.record["kind"] = kind
        self.can_matter = False
        """The build has said that the lab has several architectures."""
