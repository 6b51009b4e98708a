"""Containers beside ufw, firewalld, Docker's rules and an administrator's own table.

The real programs, on a host that is a network and a mount namespace of our own.
"""

from __future__ import annotations

import subprocess

import pytest

from tests.firewall_site import HOST, INTERNET, LAN, NAMES, Daemon, Site, until

pytestmark = pytest.mark.root

DOCKER = """{0}-restore --noflush <<END
*filter
:FORWARD DROP
:DOCKER-USER -
-A DOCKER-USER -j RETURN
-I FORWARD -i docker0 -j ACCEPT
-I FORWARD -j DOCKER-USER
COMMIT
END"""
"""What Docker makes of the chain FORWARD when it starts."""

BUS = """<busconfig><listen>unix:path=/run/dbus/system_bus_socket</listen><auth>EXTERNAL</auth>
<policy context="default"><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/>
</policy></busconfig>"""


@pytest.fixture
def site():
    with Site() as made:
        yield made


def assert_online_and_held_in(site, container):
    until(container.is_online)
    assert "open" not in [container.dial(each, 0.2) for each in (HOST, container.gateway, LAN)]
    until(lambda: site.doctor("check_host_firewalls")["status"] == "ok")


@pytest.mark.parametrize(
    "program", ["iptables-nft", pytest.param("iptables-legacy", marks=pytest.mark.long)]
)
@pytest.mark.parametrize("is_first", [True, False], ids=["before", "after"])
def test_containers_pass_dockers_rules(site, program, is_first):
    if is_first:
        site.sh(DOCKER.format(program))
    daemon = Daemon(site)
    container = daemon.container()
    if not is_first:
        site.sh(DOCKER.format(program))
    assert_online_and_held_in(site, container)
    daemon.stop()

    left = site.sh(f"{program} -S")
    assert "-A FORWARD -i docker0 -j ACCEPT" in left
    assert NAMES.bridge not in left


def test_rules_in_dockers_own_chain_are_removed_too(site):
    site.sh(DOCKER.format("iptables-nft"))
    site.sh(f"nft insert rule ip filter DOCKER-USER iifname {NAMES.bridge} accept")
    Daemon(site).stop()

    assert NAMES.bridge not in site.sh("nft list ruleset")


def test_containers_pass_a_last_rule_that_rejects_and_a_flush_of_it(site):
    reject = "for chain in INPUT FORWARD; do iptables-nft -A $chain -j REJECT; done"
    site.sh(reject)
    daemon = Daemon(site)
    container = daemon.container()
    assert container.dial(INTERNET) == "open"
    site.sh(f"iptables-nft -F; {reject}")

    assert_online_and_held_in(site, container)
    assert "the way through iptables" in daemon.restored


def test_doctor_fails_where_iptables_drops_and_no_daemon_mends_it(site):
    daemon = Daemon(site)
    container = daemon.container()
    daemon.kill9()
    site.sh("iptables-nft -P FORWARD DROP")
    check = site.doctor("check_host_firewalls")
    assert (check["status"], container.dial(INTERNET, 0.2)) == ("fail", "dropped")
    site.sh(check["fix"])

    assert_online_and_held_in(site, container)


@pytest.mark.parametrize(
    ("table", "hook", "rules"),
    [
        ("inet filter", "forward", "policy drop;"),
        pytest.param(
            *("inet filter", "forward", "ct state established,related accept; counter reject;"),
            marks=pytest.mark.long,
        ),
        pytest.param(
            *("ip filter", "forward", "policy drop; ct state vmap { established : accept };"),
            marks=pytest.mark.long,
        ),
        ("inet lab", "input", "policy drop; ct state established accept; tcp dport 22 accept;"),
    ],
)
def test_doctors_fix_opens_an_administrators_own_table(site, table, hook, rules):
    site.sh(
        f"nft 'table {table} {{ chain {hook} {{ type filter hook {hook} priority 0; {rules} }}; }}'"
    )
    container = Daemon(site).container()
    check = site.doctor("check_host_firewalls")
    assert (check["status"], container.is_online()) == ("fail", False)
    assert table in check["found"]
    site.sh(check["fix"].partition(" (")[0])

    assert_online_and_held_in(site, container)


@pytest.mark.long
@pytest.mark.parametrize("backend", ["nft", "legacy"])
def test_containers_pass_ufw(site, backend):
    site.sh(f"""
        for name in iptables iptables-restore iptables-save ip6tables ip6tables-restore; do
            ln -sf /usr/sbin/xtables-{backend}-multi /etc/alternatives/$name
        done
        sed -i /^IPT_SYSCTL/d /etc/default/ufw
        ufw --force enable
    """)
    assert "-P FORWARD DROP" in site.sh(f"iptables-{backend} -S")
    assert (
        f"will make a way through iptables-{backend}"
        in site.doctor("check_host_firewalls")["found"]
    )
    daemon = Daemon(site)
    container = daemon.container()
    assert container.dial(INTERNET) == "open"
    for change in (
        "ufw reload",
        "ufw disable; /lib/ufw/ufw-init flush-all; ufw --force enable",
        "ufw default reject routed; ufw default reject incoming",
        "nft flush ruleset; ufw --force enable",
    ):
        site.sh(change)
        assert_online_and_held_in(site, container)
    daemon.stop()

    assert NAMES.bridge not in site.sh(f"iptables-{backend} -S")


def start_firewalld(site):
    process = site.spawn("firewalld", "--nofork", "--nopid", stderr=subprocess.DEVNULL)
    until(lambda: site.sh("firewall-cmd --state 2>&1 || true") == "running\n", "firewalld runs")
    return process


@pytest.mark.long
@pytest.mark.parametrize("backend", ["nftables", "iptables"])
def test_containers_pass_firewalld(site, backend):
    site.sh(f"""
        mkdir /run/dbus; echo '{BUS}' > /run/dbus/bus.conf
        sed -i 's/^FirewallBackend=.*/FirewallBackend={backend}/' /etc/firewalld/firewalld.conf
    """)
    bus = site.spawn(
        "dbus-daemon", "--config-file=/run/dbus/bus.conf", "--print-address", stdout=subprocess.PIPE
    )
    bus.stdout.readline()
    firewalld = start_firewalld(site)
    assert "will make a way" in site.doctor("check_host_firewalls")["found"]
    daemon = Daemon(site)
    container = daemon.container()
    assert container.dial(INTERNET) == "open"
    for change in ("firewall-cmd --reload", "firewall-cmd --complete-reload"):
        site.sh(change)
        assert_online_and_held_in(site, container)
    site.sh("nft flush ruleset")  # Only a restart brings firewalld's own table back.
    firewalld.terminate()
    firewalld.wait(60)
    firewalld = start_firewalld(site)
    assert_online_and_held_in(site, container)
    daemon.stop()
    assert NAMES.bridge not in site.sh("nft list ruleset; firewall-cmd --get-active-zones")

    if backend == "nftables":
        firewalld.kill()
        check = site.doctor("check_host_firewalls")
        assert check["status"] == "fail"
        assert "systemctl start firewalld" in check["fix"]
