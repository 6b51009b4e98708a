"""User data under a real systemd, on a machine that has no hostd and no lab."""

import asyncio
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from hostd.cloud.bootstrap.boot import BootError
from hostd.cloud.bootstrap.session import connect
from hostd.cloud.bootstrap.user_data import LEASE_FILE, Keys, new_keys, user_data
from hostd.errors import ConnectionError
from hostd.runtime import syscalls
from tests.cloud_world.instance import Instance
from tests.cluster.lab import wait_for

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.long]

PORT = 7422


@contextmanager
def booted(script):
    instance = Instance(
        script, image=None, on_disk=True, plug=lambda _: None, on_power_off=lambda: None
    )
    try:
        wait_for("its user data has run", lambda: instance.sshd_at or instance.is_gone)
        yield instance
    finally:
        instance.end()


def over_ssh(instance, keys, script):
    """On the loopback of the instance."""

    async def run():
        async with connect("127.0.0.1", PORT, keys) as session:
            return await session.run("the script", script)

    def enter():
        descriptor = os.open(f"/proc/{instance.init}/ns/net", os.O_RDONLY)
        syscalls.setns(descriptor, syscalls.CLONE_NEWNET)
        os.close(descriptor)
        return asyncio.run(run())

    with ThreadPoolExecutor(1) as pool:
        return pool.submit(enter).result()


def test_the_first_lease_runs_out_when_no_lab_ever_comes():
    begun_s = time.monotonic()
    with booted(user_data(new_keys(), ssh_port=PORT, lease_s=10)) as instance:
        wait_for("it is off", lambda: instance.is_gone)
        assert instance.failure is None
        assert instance.has_powered_off
    # So the timer has fired more than once, and did nothing at first.
    assert time.monotonic() - begun_s >= 9


def test_the_sshd_and_the_lab_accept_only_the_keys_of_their_launch():
    text = new_keys()
    keys, other = Keys.parse(text), Keys.parse(new_keys())
    with booted(user_data(text, ssh_port=PORT, lease_s=3_600)) as instance:
        assert wait_for("a login", lambda: over_ssh(instance, keys, "id -u")) == "0\n"
        with pytest.raises(BootError, match="not that of this launch"):
            over_ssh(instance, keys._replace(host_public=other.host_public), "touch /sent")
        with pytest.raises(ConnectionError, match="no login"):
            over_ssh(instance, keys._replace(client=other.client), "touch /sent")
        assert not (instance.root / "sent").exists()
        with pytest.raises(BootError, match=r"^the script failed: no disk$") as raised:
            over_ssh(instance, keys, "echo 'error: no disk'; echo 'hint: add one'; echo x; exit 3")
        assert raised.value.hint == "add one"
        assert int(over_ssh(instance, keys, f"cat {LEASE_FILE}")) > 0


def test_user_data_that_fails_powers_the_machine_off():
    script = user_data(new_keys(), ssh_port=PORT, lease_s=3_600)
    broken = script.replace("systemctl enable", "false")
    with booted(f"sh <<'ALL' || true\n{broken}ALL\n") as instance:
        wait_for("it is off", lambda: instance.has_powered_off)
