"""The page Cloud, with a real controller and the stand-in of GCE, whose machines never answer."""

import json
from contextlib import closing

import pytest
from playwright.sync_api import expect

from tests.browser import Tab, act, violations
from tests.cluster.guests import lab_with_guests
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess
from tests.fakes.clouds import fake_cloud

OWNED = "<img src=x onerror=document.title='owned'>"
ALL_LOOKS = [(1400, "light"), (1400, "dark"), (390, "light"), (390, "dark")]


@pytest.fixture
def host(request, tmp_path, _own_network):
    made = DaemonProcess(tmp_path / "data", **{"api.listen": "127.0.0.1:0"})
    if request.node.get_closest_marker("long"):
        made.time_scale = 1.0  # An offer rests for minutes.
    with made:
        yield made


@pytest.fixture
def cloud(_own_network):
    """Nothing listens at its machines' address: this thread has a network of its own."""
    with fake_cloud("gcp", on_launch=lambda *_: ("127.0.0.1", "127.0.0.1")) as made:
        yield made


def add_pool(host, cloud, directory):
    """One that wants an instance at once; the first zone has no capacity."""
    cloud.refuse("no_capacity")
    words, variables = cloud.add_arguments(directory)
    limits = ("--min", "1", "--max", "3", "--budget-day", "20")
    done = host.hostctl("cloud", "add", "burst", *words, *limits, env=variables)
    assert done.returncode == 0, done.stderr


def pool_of(host):
    return host.client().request("GET", "/api/v1/cloud/pools/burst")


def test_a_pool_is_followed_paused_and_resumed(cloud, tab, host, tmp_path):
    page = tab(bypass_csp=True).open("/cloud")
    expect(page.locator(".empty")).to_contain_text("hostctl cloud add")
    add_pool(host, cloud, tmp_path)
    pool = page.get_by_role("region", name="Pool burst")
    booting = pool.get_by_role("row").filter(has_text="booting")
    expect(booting).to_contain_text("waiting for its sshd")
    expect(pool.get_by_role("row").filter(has_text="refused")).to_contain_text(cloud.type)
    expect(pool.locator(".tile").filter(has_text="Today")).to_contain_text("of $20.00")
    expect(pool.locator(".tile").filter(has_text="This month")).to_contain_text("no budget")
    assert violations(page, "cloud", [(390, "dark")]) == {}

    act(page, "Pause")
    assert pool_of(host)["state"] == "paused"
    expect(pool.locator("h2")).to_contain_text("paused")
    act(page, "Resume")
    assert pool_of(host)["state"] == "active"


@pytest.mark.long
def test_refusals_failed_boots_and_costs_can_be_read_by_all(cloud, tab, host, tmp_path):
    one = tab(role="operator", bypass_csp=True)
    found = violations(one.open("/cloud"), "empty", ALL_LOOKS)
    page = one.page
    add_pool(host, cloud, tmp_path)
    expect(page.get_by_role("list", name="Refused by the cloud")).to_contain_text("is tried again")
    expect(page.get_by_role("button", name="Pause")).to_be_disabled()
    page.get_by_role("row").filter(has_text="booting").get_by_role("link").click()
    expect(page.get_by_role("table", name="Bootstrap")).to_contain_text("sshd")

    (launch,) = cloud.alive()
    cloud.console[launch] = f"\x1b[31mKernel panic\x1b[0m {OWNED}"
    cloud.power_off(launch)
    expect(page.locator("h1")).to_contain_text("gone")
    expect(page.locator("pre.text")).to_have_text(f"Kernel panic {OWNED}")
    phases = page.get_by_role("table", name="Phases").locator("small")
    expect(phases).to_have_text(["wanted", "launched", "booting", "terminating"])
    assert page.locator("main img").count() == 0
    found |= violations(page, "instance", ALL_LOOKS)

    wait_for("the next one is launched", cloud.alive)
    assert host.hostctl("cloud", "set", "burst", "--budget-day", "0.01").returncode == 0
    expect(one.open("/cloud").locator(".pool h2")).to_contain_text("budget used up")
    found |= violations(page, "pools", ALL_LOOKS)
    page.get_by_role("tab", name="Costs").click()
    expect(page.get_by_role("region", name="spending")).to_contain_text("of $0.01")
    found |= violations(page, "costs", ALL_LOOKS)
    assert found == {}, json.dumps(found, indent=1)


@pytest.mark.long
def test_guests_are_marked_among_the_hosts(browser):
    with lab_with_guests("vm-1") as lab:
        (leader,) = lab.members
        leader.stop()
        leader.settings["api.listen"] = "127.0.0.1:0"
        leader.start()
        lab.wait_reported("vm-1")
        one = Tab(browser, leader, bypass_csp=True)
        with closing(one.context):
            page = one.open("/hosts")
            mark = page.get_by_role("link", name="Cloud instance of")
            expect(mark).to_have_attribute("href", "/cloud/vm-1")
            assert violations(page, "hosts", ALL_LOOKS) == {}
            page.get_by_role("link", name="vm-1", exact=True).click()
            expect(page.locator(".facts")).to_contain_text("guest")
        assert one.wrong == []
