"""A rented machine in a ``World``: a stock system with an sshd, of which only port 22 is open."""

from __future__ import annotations

import subprocess
from functools import partial

from tests.cloud_world.instance import Instance
from tests.cloud_world.network import LAB_ADDRESS
from tests.cloud_world.world import World, wait_for
from tests.cluster.lab import _ip
from tests.support.programs import require

NUMBER = 200
USER, PASSWORD = "tenant", "the-password-of-the-tenant"
OWN_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl owner"
_FIRST_BOOT = f"""
set -eu
useradd --create-home --shell /bin/sh {USER}
usermod -p "$(openssl passwd -6 {PASSWORD})" {USER}
echo '{USER} ALL=(ALL) ALL' >/etc/sudoers.d/{USER}
echo "127.0.1.1 $(uname -n)" >>/etc/hosts
install -d -o {USER} -m 700 /home/{USER}/.ssh
printf %s '{OWN_KEY}' >/home/{USER}/.ssh/authorized_keys
chown {USER} /home/{USER}/.ssh/authorized_keys
rm -f /etc/ssh/ssh_host_*
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
echo 'HostKey /etc/ssh/ssh_host_ed25519_key' >/etc/ssh/sshd_config
systemctl enable --now --quiet ssh
"""


class RentedMachine:
    """Boots with its world's network, and ends with that world."""

    def __init__(self, world: World) -> None:
        require("sudo")
        self._world = world
        self.address, _ = world.network.reserve(NUMBER)
        world.network.open([(22, LAB_ADDRESS)])
        self.machine = world.instances["rented"] = Instance(
            _FIRST_BOOT,
            image=None,
            on_disk=False,
            plug=partial(world.network.plug, NUMBER),
            on_power_off=lambda: None,
        )
        wait_for("its sshd runs", lambda: self.machine.sshd_at or self.machine.failure)
        if self.machine.failure is not None:
            raise self.machine.failure
        self.run = self.machine.run
        self.fingerprint = self.run("ssh-keygen -lf /etc/ssh/ssh_host_*.pub").stdout.split()[1]

    def add(self, *options: str) -> subprocess.CompletedProcess[str]:
        """Run ``hostctl host add`` for it, with the user's password."""
        words = f"{USER}@{self.address}", "--host-key", self.fingerprint, "--password", *options
        host = self._world.host
        return host.hostctl(
            "host", "add", *words, input=f"{PASSWORD}\n", timeout_s=900, start_new_session=True
        )

    def authorized_keys(self) -> list[str]:
        return self.run(f"cat /home/{USER}/.ssh/authorized_keys").stdout.splitlines()

    def delete_labs_key(self) -> None:
        """Do as a provider that rewrites the file of keys. It takes effect at the next login."""
        self.run(f"sed -i /hostd-/d /home/{USER}/.ssh/authorized_keys")

    def set_link(self, state: str) -> None:
        """Set its cable ``up`` or ``down``."""
        _ip(f"link set i{NUMBER} {state}", netns=self._world.network.cloud)

    def reboot(self) -> None:
        """Cut its power, and let it boot to where an ordinary server does."""
        _ip(f"link del i{NUMBER}", netns=self._world.network.cloud)
        self.machine.reboot()
        self._world.network.plug(NUMBER, self.machine)
        self.run("systemctl start --no-block multi-user.target")
