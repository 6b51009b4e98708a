"""``@clustered`` and ``Cluster``: a function whose every input runs in a gang of containers."""

from __future__ import annotations

import os

from hostd.errors import InvalidError, NotFoundError
from hostd.sdk.arguments import checked, checked_class, refusing
from hostd.sdk.marks import NOTES, check_plain, own_notes
from hostd.sdk.options import flag, whole_number
from hostd.sdk.twin import both
from hostd.shared.limits import NODES_MAX

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Literal, TypeVar

    from hostd.sdk.client import Client

    F = TypeVar("F")


@checked
def clustered(*, size: int, rdma: bool = False) -> Callable[[F], F]:
    """Run each input in so many containers at once; the result is that of rank 0.

    Put it below ``@app.function()``, ``@app.cls()`` or ``@app.server()``.

    Args:
        size: containers, each with the cores, memory and GPUs of the function.
        rdma: they have the network and InfiniBand devices of hosts that allow it.
    """
    fields = {"nodes": whole_number("size", size, 1, NODES_MAX), "rdma": flag("rdma", rdma)}

    def decorate(raw: F) -> F:
        check_plain("clustered", raw, allows_classes=True)
        setattr(raw, NOTES, {**own_notes(raw), **fields})
        return raw

    return decorate


@refusing("get_dashboard_url")
@checked_class
class Cluster:
    """The containers of a clustered function, or of a job with ``--nodes``, by rank."""

    def __init__(self, cluster_id: str, client: Client | None = None) -> None:
        self._id = cluster_id
        self._client = client

    @property
    def object_id(self) -> str:
        """Give it to ``Cluster.from_id`` in any process."""
        return self._id

    @staticmethod
    def from_context() -> Cluster:
        """The one that this container belongs to.

        Raises:
            InvalidError: it belongs to none.
        """
        if not (cluster_id := os.environ.get("HOSTD_GANG_ID")):
            raise InvalidError(
                "this code does not run in a cluster",
                hint="@clustered(size=N) below @app.function() makes one, as does submit --nodes N",
            )
        return Cluster(cluster_id)

    @staticmethod
    def from_id(cluster_id: str, *, client: Client | None = None) -> Cluster:
        """The one with this ``object_id``; asks nothing yet."""
        return Cluster(cluster_id, client)

    @property
    def client(self) -> Client:
        """Of the hosts that it runs on."""
        from hostd.sdk.client import Client

        return self._client or Client.shared()

    @both
    def hydrate(self) -> Cluster:
        """Make sure now that it runs; the cluster itself."""
        self.container_ids()
        return self

    @both
    def container_ids(self) -> list[str]:
        """Those of its ranks.

        Raises:
            NotFoundError: it does not run.
        """
        if self._is_own:
            return os.environ["HOSTD_NODE_CONTAINERS"].split(",")
        listed = self.client.request("GET", "/api/v1/containers")["items"]
        ranks = {e["rank"]: e["id"] for e in listed if e.get("gang_id") == self.object_id}
        if not ranks:
            raise NotFoundError(f"cluster {self.object_id} does not exist, or has ended")
        return [ranks[rank] for rank in sorted(ranks)]

    @both
    def container_ips(self, family: Literal["ipv4", "ipv6"] = "ipv6") -> list[str]:
        """Where its ranks reach each other; only they can ask."""
        import socket

        if family not in ("ipv4", "ipv6"):
            raise InvalidError(f"family is {family!r:.80}, expected 'ipv4' or 'ipv6'")
        self._check_own("container_ips()")
        if family == "ipv6" and (own := os.environ.get("HOSTD_NODE_IPV6")):
            return own.split(",")
        found = map(socket.gethostbyname, os.environ["HOSTD_NODE_NAMES"].split(","))
        return [each if family == "ipv4" else f"::ffff:{each}" for each in found]

    @both
    def container_rank(self, container_id: str | None = None) -> int:
        """The rank of this container, or of that one."""
        if container_id is None:
            self._check_own("container_rank()")
            container_id = os.environ["HOSTD_CONTAINER_ID"]
        if container_id not in (ids := self.container_ids()):
            raise InvalidError(f"container {container_id} is no member of {self.object_id}")
        return ids.index(container_id)

    @property
    def _is_own(self) -> bool:
        return os.environ.get("HOSTD_GANG_ID") == self.object_id

    def _check_own(self, what: str) -> None:
        if not self._is_own:
            raise InvalidError(f"{what} must be called in a container of {self.object_id}")

    def __repr__(self) -> str:
        return f"<hostd.Cluster {self.object_id}>"
