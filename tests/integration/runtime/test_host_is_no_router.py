"""The network of containers does no harm to its host, which is a namespace of our own here."""

import contextlib
import json
import sys

import psutil
import pytest

from tests.firewall_site import (
    HOST,
    INTERNET,
    PORT,
    RUN_DIR,
    Container,
    Daemon,
    Site,
    socket_in,
    until,
)

pytestmark = pytest.mark.root

SWITCH = "/proc/sys/net/ipv4/ip_forward"
REDIRECTS = "/proc/sys/net/ipv4/conf/all/accept_redirects"


@pytest.fixture
def site():
    with Site(forwards=False) as made:
        yield made


def machine(site, network, *, bridge=""):
    """Another machine on a second leg of the host; ``dial`` works as for a container."""
    pid = site._hold(["-n"], "")
    leg = bridge or "leg"
    site.sh(f"""
        ip link add v{pid} type veth peer name eth0 netns {pid}
        if [ -n "{bridge}" ]; then ip link add {leg} type bridge; ip link set v{pid} master {leg} up
        else ip link set v{pid} name {leg}; fi
        ip addr add {network}.1/24 dev {leg}; ip link set {leg} up
        nsenter -t {pid} -n sh -ec 'ip addr add {network}.2/24 dev eth0; ip link set eth0 up
            ip route add default via {network}.1'
    """)
    made = Container(site, "", f"{network}.2", None)
    made.namespace = f"/proc/{pid}/ns/net"
    assert made.dial(HOST) == "open"
    return made


def is_routed(source):
    return source.dial(INTERNET, 0.3) == "open"


@pytest.mark.parametrize("bridge", ["", "br-campus"])
def test_other_machines_are_not_routed_while_hostd_runs_or_afterwards(site, bridge):
    campus = machine(site, "192.168.95", bridge=bridge)
    site.sh(f"echo 0 > {REDIRECTS}")
    daemon = Daemon(site)
    assert daemon.container().dial(INTERNET) == "open"
    assert not is_routed(campus)
    site.sh("nft flush ruleset")
    until(lambda: "the rules against routing" in daemon.restored)
    assert not is_routed(campus)
    daemon.stop()
    assert site.sh(f"cat {SWITCH} {REDIRECTS}; nft list tables").split() == ["0", "0"]
    site.sh(f"echo 1 > {SWITCH}")
    assert campus.dial(INTERNET) == "open", "the test's own routes work"


def test_the_next_daemon_knows_that_forwarding_is_hostds_after_a_flush(site):
    campus = machine(site, "192.168.95")
    Daemon(site).kill9()
    site.sh("nft flush ruleset")
    Daemon(site).kill9()
    assert not is_routed(campus)
    site.sh(f"{sys.executable} -m hostd.runtime.network_sweep {RUN_DIR}")
    assert site.sh(f"cat {SWITCH}; nft list tables").split() == ["0"]


def test_a_host_that_was_a_router_stays_one(site):
    campus = machine(site, "192.168.95")
    site.sh(f"echo 1 > {SWITCH}")
    daemon = Daemon(site)
    assert campus.dial(INTERNET) == "open"
    daemon.stop()
    assert campus.dial(INTERNET) == "open"


@pytest.mark.parametrize("bridge", ["docker0", "br-0123456789ab"])
def test_containers_of_docker_stay_online_when_it_starts_after_hostd(site, bridge):
    daemon = Daemon(site)
    theirs, campus = machine(site, "172.17.0", bridge=bridge), machine(site, "192.168.95")
    assert theirs.dial(INTERNET) == "open"
    daemon.stop()
    assert theirs.dial(INTERNET) == "open"
    assert not is_routed(campus)


def test_no_server_sees_a_container_at_a_privileged_port(site):
    container = Daemon(site).container()
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket_in(site.world))
        listener.bind((INTERNET, PORT + 1))
        listener.listen()
        client = stack.enter_context(socket_in(container.namespace))
        client.bind(("", 700))
        client.connect((INTERNET, PORT + 1))
        server, (address, port) = listener.accept()
        server.close()
    assert address == HOST
    assert port >= 1024


def interfaces_with_addresses(site):
    """As NCCL finds them, by getifaddrs; the kernel must know each by that name."""
    code = (
        "import json, psutil, socket; print(json.dumps({name: socket.if_nametoindex(name)"
        " for name, found in psutil.net_if_addrs().items()"
        f" if any(each.family != {int(psutil.AF_LINK)} for each in found)}}))"
    )
    return json.loads(site.sh(f"{sys.executable} -c '{code}'"))


def test_nccl_skips_the_bridge(site):
    container = Daemon(site).container()
    names = interfaces_with_addresses(site)
    assert [each for each in names if not each.startswith(("docker", "lo", "virbr"))] == ["eth0"]
    assert container.dial(INTERNET) == "open"
    until(container.resolves)
