"""States this host's epoch to a client that is choosing a host (``sdk/link/epochs.py``)."""

from __future__ import annotations

from aiohttp import web

from hostd.peer import Cluster
from hostd.shared.link_protocol import CURRENT, EPOCH_HEADER, FENCED, ISOLATED, PATH, RESTORED
from hostd.store import Store


def epoch_headers(store: Store, cluster: Cluster) -> dict[str, str]:
    """Return the header. A host that has no CA, or no state yet, has nothing to state."""
    if cluster.trust is None or cluster.is_guest or not store.cluster.membership.everyone:
        return {}
    if cluster.fence.is_up:
        standing = FENCED
    elif cluster.may_be_practice:
        standing = RESTORED
    else:
        standing = ISOLATED if cluster.is_isolated else CURRENT
    return {EPOCH_HEADER: f"{cluster.trust.cluster_id} {store.epoch} {standing}"}


async def state_epoch(
    store: Store, cluster: Cluster, request: web.Request, response: web.StreamResponse
) -> None:
    """Add the header to a health check, and to the refusal of a link."""
    if request.path in ("/healthz", PATH):
        response.headers.update(epoch_headers(store, cluster))
