"""Removes the network of a run directory: namespaces, links, rules, gate, ways through firewalls.

``python -m hostd.runtime.network_sweep RUN_DIR`` does it for the installer, on hosts without ``ip``
too. No daemon may run on that directory.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Sequence
from pathlib import Path

from hostd.log import get_logger
from hostd.runtime.firewall import host_firewalls, xfrm
from hostd.runtime.firewall.firewall import FirewallError, Nft, unload
from hostd.runtime.firewall.ip_forwarding import IPForwarding
from hostd.runtime.naming import Names
from hostd.runtime.network import rtnetlink
from hostd.runtime.network.netns import NamespaceMaker, NetworkNamespace

log = get_logger(__name__)


def remove_leftovers(
    names: Names,
    directory: Path,
    outside: rtnetlink.RouteSocket,
    nft: Nft,
    spared: Sequence[NetworkNamespace] = (),
) -> None:
    """Remove namespaces and interfaces, then the rules that held them in.

    What containers in the ``spared`` namespaces need stays: the rules until new ones replace them.
    """
    paths = {each.path for each in spared}
    for path in list(directory.iterdir()) if directory.is_dir() else []:
        if path not in paths:
            NamespaceMaker.delete(path)
    links = {each.interface for each in spared if each.interface is not None}
    keeps_bridge = bool(links)
    for link in outside.links():
        if link.name in links or (keeps_bridge and link.name == names.bridge):
            continue
        if link.name == names.bridge or link.name.startswith(names.veth_prefix):
            with contextlib.suppress(OSError):  # The kernel may have freed it meanwhile.
                outside.run([rtnetlink.delete_link(link.index)])
    if not keeps_bridge:
        xfrm.remove_gate(names)
        nft.run(unload(names.nft_table))


def leave_host_firewalls(names: Names) -> None:
    """Take the bridge out of the host's other firewalls; one that refuses is logged."""
    try:
        host_firewalls.withdraw(names.bridge)
    except FirewallError as error:
        log.warning("bridge stays in the host's firewall", bridge=names.bridge, error=str(error))


def main(arguments: Sequence[str]) -> int:
    """Sweep the network of the run directory that is the one argument; the exit status."""
    if len(arguments) != 1:
        sys.stderr.write("usage: python -m hostd.runtime.network_sweep RUN_DIR\n")
        return 2
    run_dir = Path(arguments[0])
    names = Names.of(run_dir)
    try:
        with (
            contextlib.closing(rtnetlink.RouteSocket()) as outside,
            contextlib.closing(Nft()) as nft,
        ):
            remove_leftovers(names, run_dir / "netns", outside, nft)
            IPForwarding(nft, run_dir).end()
        host_firewalls.withdraw(names.bridge)
    except OSError as error:
        sys.stderr.write(f"the network of {run_dir} is not wholly removed: {error}\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
