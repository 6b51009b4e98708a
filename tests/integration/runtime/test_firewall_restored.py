"""Another program flushes or changes hostd's rules, on a host that is a namespace of our own."""

from __future__ import annotations

import socket
import sys

import pytest

from tests.firewall_site import (
    ELSEWHERE,
    HOST,
    INTERNET,
    LAN,
    NAMES,
    PORT,
    RUN_DIR,
    WAIT_S,
    Daemon,
    Site,
    socket_in,
    until,
)

pytestmark = pytest.mark.root

TABLE = f"inet {NAMES.nft_table}"
STOCK_CONFIGURATION = """nft -f - <<END
flush ruleset
table inet filter {
    chain input { type filter hook input priority 0; }
    chain forward { type filter hook forward priority 0; }
}
END"""


@pytest.fixture
def site():
    with Site() as made:
        yield made


def test_rules_come_back_with_every_containers_own(site):
    daemon = Daemon(site)
    site.sh(f"nft list table {TABLE} > /run/old.nft")
    plain, builder = daemon.container(), daemon.container(opened=[LAN])
    sandbox = daemon.container(allowed=[f"{INTERNET}/32"])
    damages = [
        "nft flush ruleset",
        STOCK_CONFIGURATION,
        f"nft delete table {TABLE}",
        f"nft flush table {TABLE}",
        f"nft flush chain {TABLE} to_host",
        f"nft flush chain {TABLE} to_internet",
        f"nft flush set {TABLE} limited4",
        f"nft delete element {TABLE} opened4 {{ {builder.address} . {LAN} }}",
        f"nft insert rule {TABLE} from_containers drop",
        "(echo flush ruleset; cat /run/old.nft) | nft -f -",
    ]
    for count, damage in enumerate(damages, 1):
        site.sh(damage)
        until(lambda: len(daemon.restored) == count, damage)  # noqa: B023

        assert [plain.dial(INTERNET), builder.dial(LAN), sandbox.dial(INTERNET)] == ["open"] * 3
        assert sandbox.dial(ELSEWHERE) == "refused", damage
        until(plain.resolves)
        # Refusals by ICMP are rationed by the kernel.
        assert "open" not in [plain.dial(each, 0.05) for each in (LAN, HOST, plain.gateway)]
    assert set(daemon.restored) == {"the nft table"}


def test_own_changes_and_other_tables_are_no_damage(site):
    daemon = Daemon(site)
    sandbox = daemon.container(allowed=[])
    for n in range(50):
        daemon.ask(f"limit({sandbox.address!r}, ['198.51.{n}.0/24'])")
    site.sh(f"nft add table inet other; nft add table {TABLE}_other; nft delete table inet other")
    assert sandbox.dial(INTERNET) == "refused"
    assert daemon.ask("network.take_denied()") == [[sandbox.address, INTERNET, str(PORT)]]
    daemon.ask(f"limit({sandbox.address!r}, [])")

    assert daemon.restored == []


def test_limits_can_be_set_while_the_rules_are_flushed_again_and_again(site):
    daemon = Daemon(site)
    sandbox = daemon.container(allowed=[])
    for _ in range(10):
        restart = site.spawn("sh", "-c", "nft flush ruleset; nft flush ruleset")
        while True:
            daemon.ask(f"limit({sandbox.address!r}, ['{ELSEWHERE}/32'])")
            daemon.ask(f"limit({sandbox.address!r}, ['{INTERNET}/32'])")
            if restart.poll() is not None:
                break
    daemon.ask("network.take_denied()")

    assert [sandbox.dial(INTERNET), sandbox.dial(ELSEWHERE)] == ["open", "refused"]
    assert len(daemon.restored) >= 5


def _arrivals(site, container):
    """Which of the host's addresses and the LAN get a datagram from a container."""
    found = []
    for namespace, address in (
        (site.host, container.gateway),
        (site.host, HOST),
        (site.world, LAN),
    ):
        with (
            socket_in(namespace, socket.SOCK_DGRAM) as server,
            socket_in(container.namespace, socket.SOCK_DGRAM) as client,
        ):
            server.bind((address, PORT))
            server.settimeout(0.2)
            client.sendto(b"x", (address, PORT))
            try:
                found += [address] * len(server.recv(1))
            except TimeoutError:
                continue
    return found


@pytest.mark.parametrize(
    "damage",
    [
        "nft flush ruleset",
        f"nft flush table {TABLE}",
        f"nft flush chain {TABLE} to_host; nft flush chain {TABLE} from_containers",
        f"nft flush chain {TABLE} deny",
    ],
    ids=["ruleset", "table", "chains", "deny"],
)
def test_host_and_lan_stay_closed_without_rules_and_without_a_daemon(site, damage):
    daemon = Daemon(site)
    container = daemon.container(allowed=[] if "deny" in damage else None)
    daemon.kill9()
    site.sh(damage)

    assert _arrivals(site, container) == []
    assert container.dial(HOST, 0.2) == "dropped"

    # The probes can succeed: it is the gate that stops them.
    site.sh("nft flush ruleset; ip xfrm policy flush")
    assert _arrivals(site, container) == [container.gateway, HOST, LAN]


def test_the_next_daemon_restores_what_went_while_none_ran(site):
    daemon = Daemon(site)
    container = daemon.container()
    daemon.kill9()
    daemon = Daemon(site, container)
    assert daemon.restored == []
    daemon.kill9()
    site.sh("nft flush ruleset")
    daemon = Daemon(site, container)

    assert daemon.restored == ["the nft table"]
    assert [container.dial(INTERNET), container.dial(HOST)] == ["open", "refused"]


def test_gate_and_forwarding_come_back(site):
    daemon = Daemon(site)
    container = daemon.container()
    gate = site.sh("ip xfrm policy")
    site.sh("ip xfrm policy flush; echo 0 > /proc/sys/net/ipv4/ip_forward")
    until(lambda: {*daemon.restored} == {"the IPsec policies", "net.ipv4.ip_forward"})

    assert sorted(site.sh("ip xfrm policy").splitlines()) == sorted(gate.splitlines())
    assert container.dial(INTERNET) == "open"


def test_an_open_connection_goes_on_after_a_flush(site):
    daemon = Daemon(site)
    container = daemon.container()
    with socket_in(site.world) as listener, socket_in(container.namespace) as client:
        listener.bind((INTERNET, PORT + 1))
        listener.listen()
        client.settimeout(WAIT_S)
        client.connect((INTERNET, PORT + 1))
        with listener.accept()[0] as server:
            server.settimeout(WAIT_S)
            site.sh("nft flush ruleset")
            client.sendall(b"up")
            assert server.recv(10) == b"up"
            server.sendall(b"down")
            assert client.recv(10) == b"down"


@pytest.mark.parametrize("is_killed", [False, True])
def test_nothing_stays_after_a_stop_or_a_sweep(site, is_killed):
    site.sh("iptables-nft -P FORWARD DROP; iptables-legacy -P INPUT DROP")
    look = "nft list tables; ip xfrm policy; ip -o link; iptables-nft -S; iptables-legacy -S"
    before = site.sh(look)
    daemon = Daemon(site)
    daemon.container()
    assert site.sh(look).count(f"{NAMES.bridge} -j ACCEPT") == 3
    if is_killed:
        daemon.kill9()
        site.sh(f"{sys.executable} -m hostd.runtime.network_sweep {RUN_DIR}")
    else:
        daemon.stop()

    until(lambda: site.sh(look) == before)


def test_doctor_loads_the_real_rules_and_changes_nothing(site):
    assert site.doctor("check_firewall")["status"] == "ok"
    assert site.sh("nft list ruleset; ip xfrm policy") == ""

    site.sh("echo 1 > /proc/sys/net/ipv4/conf/all/disable_policy")
    assert site.doctor("check_firewall")["status"] == "warn"


def test_doctor_fails_without_nft(site):
    site.sh(
        "for each in $(command -v nft) $(ldconfig -p | awk '/libnftables.so.1/ {print $NF}'); do"
        " mount --bind /dev/null $each; done"
    )
    check = site.doctor("check_firewall")

    assert check["status"] == "fail"
    assert "install nftables" in check["fix"]
