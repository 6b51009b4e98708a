"""The setting runtime.open_addresses, and the proxy variables that work gets."""

from ipaddress import IPv4Network
from pathlib import Path

import pytest

from hostd.config import RuntimeConfig
from hostd.errors import ConfigError
from hostd.runtime.firewall.firewall import Opening
from hostd.runtime.network import open_addresses
from hostd.runtime.network.site_network import SiteNetwork
from hostd.runtime.spec import ContainerSpec


def test_names_networks_and_ports_become_openings():
    entries = open_addresses.parse("a.lab:27000-27009,10.1.0.0/16  10.2.3.4:80, unknown.lab,")
    assert open_addresses.openings(entries, {"a.lab": ["10.9.9.9"]}) == (
        Opening(IPv4Network("10.9.9.9"), range(27000, 27010)),
        Opening(IPv4Network("10.1.0.0/16")),
        Opening(IPv4Network("10.2.3.4"), range(80, 81)),
    )


@pytest.mark.parametrize(
    "entry",
    [
        *("http://a.lab", "a.lab:0", "a.lab:70000", "a.lab:9-8", "10.1.2.3/16", "10.1.2", "[::1]"),
        *("0.0.0.0/0", "169.254.169.254", "127.0.0.1:5000", "a.lab;flush", "a.lab:5000/path"),
    ],
)
def test_a_wrong_entry_is_named_with_a_hint(entry):
    with pytest.raises(ConfigError) as raised:
        open_addresses.parse(f"10.0.0.1,{entry}")
    assert repr(entry) in raised.value.text
    assert raised.value.hint


@pytest.mark.anyio
async def test_a_name_keeps_its_address_while_the_name_server_is_down(monkeypatch):
    answers = iter([{"a.lab": ["10.0.0.1"]}, {}, {"a.lab": ["10.0.0.2"]}])

    async def resolve(_):
        return next(answers)

    monkeypatch.setattr(open_addresses, "resolve", resolve)
    site = SiteNetwork(RuntimeConfig(open_addresses="a.lab"), {})
    seen = [str((await site.openings())[0].network[0]) for _ in range(3)]
    assert seen == ["10.0.0.1", "10.0.0.1", "10.0.0.2"]


def environment(proxy, config=None, **fields):
    spec = ContainerSpec(id="ct-1", rootfs=Path("/"), args=["true"], **fields)
    return SiteNetwork(config or RuntimeConfig(), {"https_proxy": proxy}).equip(spec).env


def test_ranks_of_a_gang_reach_each_other_without_the_proxy():
    env = environment("proxy.lab:3128", names={"rank-0": "10.118.0.1"})
    assert env["HTTPS_PROXY"] == "proxy.lab:3128"
    assert {"rank-0", "10.118.0.1", "localhost"} <= set(env["no_proxy"].split(","))


def test_a_proxy_on_the_loopback_is_only_for_work_on_the_hosts_network():
    assert environment("http://127.0.0.1:3128") == {}
    assert "https_proxy" in environment("http://127.0.0.1:3128", network="host")


def test_the_admin_can_keep_the_proxy_from_work():
    assert environment("proxy.lab:3128", RuntimeConfig(inherit_proxy=False)) == {}


def test_a_guest_does_not_advise_a_command_that_would_open_nothing_there():
    site = SiteNetwork(RuntimeConfig(), {})
    site.is_guest = True
    assert "cluster set" not in site.how_to_open("10.0.0.1:5432")
