"""A real daemon follows the lab's address, and notifies the admins of what it cannot mend."""

import json
import socket

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess
from tests.fakes.clouds import fake_cloud
from tests.fakes.webhook import webhook

pytestmark = [pytest.mark.root, pytest.mark.slow]
OLD, NEW = "198.51.100.7", "198.51.100.8"


@pytest.fixture
def cloud():
    with fake_cloud("gcp", on_launch=lambda *_: ("127.0.0.1", "127.0.0.1")) as cloud:
        yield cloud


@pytest.fixture
def add_pool(cloud, tmp_path):
    """Adds a pool whose one instance never lets the lab in. Returns what the admin is sent."""
    daemon = DaemonProcess(tmp_path / "data", **{"api.callback_networks": "127.0.0.1"})
    daemon.time_scale = 0.1
    with socket.socket() as closed, webhook() as (url, posts), daemon:
        closed.bind(("127.0.0.1", 0))

        def add(*options):
            daemon.hostctl("notify", "set", f"failure={url}", check=True)
            words, variables = cloud.add_arguments(tmp_path)
            words += "--min", "1", "--max", "1", "--budget-day", "20"
            words += "--ssh-port", str(closed.getsockname()[1])
            daemon.hostctl("cloud", "add", "p", *words, *options, env=variables, check=True)
            return lambda: json.dumps(list(posts))

        yield add


def networks(cloud):
    return {network for _, network in cloud.open_ports()}


def test_a_detected_address_is_followed_when_an_instance_cannot_be_reached(add_pool, cloud):
    add_pool()
    cloud.lab_address = NEW
    wait_for("the new rules", lambda: networks(cloud) == {f"{NEW}/32", f"{OLD}/32"})


@pytest.mark.long
def test_a_given_address_stays_and_the_admin_is_notified(add_pool, cloud):
    sent = add_pool("--lab-address", OLD)
    cloud.lab_address = NEW
    wait_for("the message", lambda: f"the address {NEW}, which pool p locks out" in sent())
    assert networks(cloud) == {f"{OLD}/32"}


@pytest.mark.long
def test_the_admin_is_notified_of_a_pause(add_pool, cloud):
    cloud.refuse("setup")
    sent = add_pool()
    wait_for("the message", lambda: "pool p is paused: the cloud refused a launch" in sent())
