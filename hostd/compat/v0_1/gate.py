"""hostd 0.1.0 marks no packets, so its containers have no network behind the firewall's gate."""

from __future__ import annotations

from pathlib import Path

from hostd.peer.upgrade import next_version
from hostd.runtime.firewall import xfrm
from hostd.runtime.naming import Names


def remove_before_downgrade(run_dir: Path) -> None:
    """Remove the gate if the daemon that starts next is of 0.1.0."""
    if next_version() == "0.1.0":
        xfrm.remove_gate(Names.of(run_dir))
