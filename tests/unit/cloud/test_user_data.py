"""What user data holds, and what its switch decides. tests/cluster runs all of it on a machine."""

import subprocess
import sys
import time
from pathlib import Path

import pytest

from hostd.clock import SystemClock
from hostd.cloud.bootstrap import instance
from hostd.cloud.bootstrap.user_data import LEASE_FILE, REBOOT_LEASE_S, Keys, new_keys, user_data
from tests.unit.peer.hosts_on_loopback import hosts, meet

KEYS = new_keys()
SCRIPT = user_data(KEYS, ssh_port=7422, lease_s=900.5)


def uptime_s():
    return int(time.clock_gettime(time.CLOCK_BOOTTIME))


def test_it_is_small_and_has_only_the_keys_that_the_sshd_needs():
    keys = Keys.parse(KEYS)
    assert len(SCRIPT.encode()) < 3_000
    assert keys.host in SCRIPT
    assert keys.client_public in SCRIPT
    assert SCRIPT.count("BEGIN OPENSSH PRIVATE KEY") == 1
    assert len({*keys, *Keys.parse(new_keys())}) == 8


def test_the_switch_is_armed_before_anything_else_and_without_hostd():
    arming, _, rest = SCRIPT.partition("systemctl enable --now --quiet hostd-switch.timer")
    assert "now + 900)" in arming
    assert "sshd" not in arming
    assert "sshd" in rest
    assert "/opt/hostd" not in SCRIPT


def test_shellcheck_finds_nothing():
    shellcheck = Path(sys.executable).with_name("shellcheck")
    done = subprocess.run([shellcheck, "-"], input=SCRIPT, capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (0, "")


def powers_off(directory):
    """Run the switch on the lease in a directory, where it finds no program but a stub."""
    switch = SCRIPT.partition("hostd-switch.new <<'END'\n")[2].partition("END\n")[0]
    switch = switch.replace(LEASE_FILE, "lease").replace("/dev/kmsg", "kmsg")
    (directory / "poweroff").write_text("#!/bin/sh\necho off\n")
    (directory / "poweroff").chmod(0o755)
    command, environ = ["/bin/sh", "-c", switch], {"PATH": str(directory)}
    done = subprocess.run(command, cwd=directory, env=environ, capture_output=True, text=True)
    return done.stdout == "off\n"


@pytest.mark.parametrize("lease", ["0\n", "", "soon\n", "9" * 40 + "\n"])
def test_a_lease_that_has_ended_or_cannot_be_read_powers_off(tmp_path, lease):
    (tmp_path / "lease").write_text(lease)
    assert powers_off(tmp_path)


def test_a_reboot_begins_one_short_lease(tmp_path):
    before_s = uptime_s()
    assert not powers_off(tmp_path)
    lease = (tmp_path / "lease").read_text()
    assert before_s - 1 <= int(lease) - REBOOT_LEASE_S <= uptime_s()
    assert not powers_off(tmp_path)
    assert (tmp_path / "lease").read_text() == lease


async def test_the_leader_makes_a_lease_longer_and_shorter(tmp_path, monkeypatch):
    monkeypatch.setattr(instance, "LEASE_FILE", str(tmp_path / "lease"))
    async with hosts(tmp_path, 1, 1) as (lab, guest):
        instance.offer_instance(SystemClock(), guest)
        meet(lab, guest)
        await lab.wait_connected(guest.host_id)
        for seconds, ends in ((3_600, False), (-1, True), (3_600, False)):
            lease = instance.Lease(seconds)
            await lab.request(guest.host_id, instance.LEASE, lease, instance.Nothing, timeout_s=60)
            assert powers_off(tmp_path) == ends
