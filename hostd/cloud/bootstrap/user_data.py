"""The keys of a launch, and the script that its instance runs first: the same on both clouds.

The script arms the dead man's switch and starts an sshd that lets only the lab in. The lease and
the keys lie in /run, so an image that is made of an instance has neither. Its switch stays armed.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)
from msgspec import json

from hostd.cloud.bootstrap.boot import SWITCH_EVERY_S

LEASE_FILE = "/run/hostd-lease"
"""Holds the machine's uptime, in seconds, at which it powers off. No change of the clock counts."""
REBOOT_LEASE_S = 600
BOOT_DIRECTORY = "/run/hostd-boot"
SEAL_SCRIPT = f"{BOOT_DIRECTORY}/seal"
"""Ends the sshd and deletes its keys. GCE runs user data at every boot, so it leaves a mark."""

_SCRIPT = """\
#!/bin/sh
set -eu
trap 'poweroff || poweroff -f' EXIT
IFS=. read -r now _ </proc/uptime
echo $((now + {lease_s})) >{lease}.new
mv {lease}.new {lease}
cat >/etc/hostd-switch.new <<'END'
IFS=. read -r now _ </proc/uptime
[ -e {lease} ] || echo $((now + {reboot_lease_s})) >{lease}
read -r end <{lease} && [ "$now" -lt "$end" ] && exit
echo "<2>hostd: the lease has ended, powering off" >/dev/kmsg
poweroff || poweroff -f
END
mv /etc/hostd-switch.new /etc/hostd-switch
cat >/etc/systemd/system/hostd-switch.service <<'END'
[Service]
Type=oneshot
ExecStart=/bin/sh /etc/hostd-switch
LogLevelMax=notice
OOMScoreAdjust=-1000
END
cat >/etc/systemd/system/hostd-switch.timer <<'END'
[Timer]
OnActiveSec=1
OnUnitActiveSec={every_s}
AccuracySec=1
[Install]
WantedBy=timers.target
END
systemctl enable --now --quiet hostd-switch.timer

client='{client_public}'
if ! grep -qsxF "$client" /etc/hostd-sealed; then
usermod -p '*' root
mkdir -p /run/sshd
umask 077
mkdir -p {directory}
cd {directory}
echo "$client" >authorized
cat >key <<'END'
{host}END
cat >config <<'END'
Port {port}
HostKey {directory}/key
AuthorizedKeysFile {directory}/authorized
AuthenticationMethods publickey
AllowUsers root
PermitRootLogin prohibit-password
DisableForwarding yes
PidFile none
ClientAliveInterval 15
END
cat >{seal} <<'END'
cp {directory}/authorized /etc/hostd-sealed
systemctl stop hostd-sshd
rm -r {directory}
END
systemctl is-active --quiet hostd-sshd ||
systemd-run --quiet --collect --unit hostd-sshd -p KillMode=process -p Restart=on-failure \\
/usr/sbin/sshd -D -f {directory}/config
fi
trap - EXIT
"""


class Keys(NamedTuple):
    """The sshd's key and the lab's, in OpenSSH's formats."""

    host: str
    host_public: str
    client: str
    client_public: str

    @classmethod
    def parse(cls, text: str) -> Keys:
        """Read what ``new_keys`` wrote."""
        return json.decode(text, type=cls)


def new_keys() -> str:
    """Two new Ed25519 keys as one text."""
    return json.encode(Keys(*new_pair(), *new_pair())).decode()


def new_pair() -> tuple[str, str]:
    """Return a new Ed25519 key and its public half, in OpenSSH's formats."""
    return pair_of(Ed25519PrivateKey.generate())


def pair_of(key: Ed25519PrivateKey) -> tuple[str, str]:
    """Return a key and its public half, in OpenSSH's formats."""
    private = key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption())
    public = key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH)
    return private.decode(), public.decode()


def user_data(keys: str, *, ssh_port: int, lease_s: float) -> str:
    """The script. When one of its lines fails, the machine powers off at once."""
    own = Keys.parse(keys)
    return _SCRIPT.format(
        lease=LEASE_FILE,
        lease_s=math.floor(lease_s),
        reboot_lease_s=REBOOT_LEASE_S,
        every_s=SWITCH_EVERY_S - 1,
        directory=BOOT_DIRECTORY,
        seal=SEAL_SCRIPT,
        port=ssh_port,
        host=own.host,
        client_public=own.client_public,
    )
