"""What a person is told while the GPUs of their workspace's host are taken."""

from __future__ import annotations

from hostd.ids import HostId
from hostd.scheduler.gpus import choose_first
from hostd.scheduler.ledger import Ledger
from hostd.scheduler.request import title

HOLDERS_NAMED_MAX = 8


def explain_gpu_wait(ledger: Ledger, host_id: HostId, wishes: tuple[str, ...]) -> str:
    """Return sentences to append to a reason: who has a host's GPUs, and where others are free."""
    if (account := ledger.accounts.get(host_id)) is None:
        return ""
    held = [each.held for each in account.allocations.values() if each.held.gpus]
    holders = list(dict.fromkeys(title(each.owner, each.kind, each.name) for each in held))
    more = " and others" if len(holders) > HOLDERS_NAMED_MAX else ""
    text = f". Its GPUs are used by {', '.join(holders[:HOLDERS_NAMED_MAX])}{more}" if held else ""
    for other in ledger.accounts.values():
        if other is not account and not other.host.closed and choose_first(wishes, other.free.gpus):
            return (
                f"{text}. {other.host.name} has room, so hostctl submit would start there at once"
            )
    return text
