"""The script that puts an instance's data directory on its local NVMe disks.

It runs only on a pool's instances whose type includes such disks, and it formats only disks that
are blank. EC2's GPU image has made a file system of them already, which is then mounted once more.
"""

from __future__ import annotations

import shlex
from typing import Final

NOT_USED: Final = "hostd=no-local-disk"
"""The script prints this and the reason if the data directory stays on the boot disk."""

_SCRIPT: Final = """\
data={data}
give_up() {{ echo "{not_used} $1"; exit 0; }}
mkdir -p -m 700 "$data"
if mountpoint -q "$data"; then exit 0; fi
# udev gives one disk several names.
disks=$(for name in {names}/nvme-Amazon_EC2_NVMe_Instance_Storage_* {names}/google-local-nvme-ssd-*
do
    case $name in *-part[0-9]*) continue ;; esac
    if [ -b "$name" ]; then readlink -f "$name"; fi
done | sort -u)
[ -n "$disks" ] || give_up "the machine shows no local disk"
set -- $disks
# EC2's GPU image formats these disks during the boot, which may not be over yet.
waited=0
while systemctl list-jobs --no-legend 2>/dev/null | grep -q dlami-nvme; do
    [ $((waited += 1)) -le 120 ] || give_up "dlami-nvme.service is still preparing the disks"
    sleep 1
done
device=
for each in $(lsblk -nrpo NAME "$1"); do
    case $(blkid -p -o value -s TYPE "$each" || true) in ext4 | xfs) device=$each ;; esac
done
if [ -z "$device" ]; then
    for each; do
        if blkid -p "$each" >/dev/null; then give_up "$each holds other data"; fi
    done
    device=$1
    if [ $# -gt 1 ] && mdadm --create /dev/md/hostd --run --level=0 --raid-devices=$# "$@"; then
        device=/dev/md/hostd
    fi
    mkfs.ext4 -q -m 0 -E nodiscard,lazy_itable_init=1,lazy_journal_init=1 "$device" ||
        give_up "$device cannot be formatted"
fi
free=$(df -B1 --output=avail "$data" | tail -n 1)
[ "$(blockdev --getsize64 "$device")" -gt "$free" ] || give_up "the boot disk has more room"
mount "$device" "$data" || give_up "$device cannot be mounted"
chown 0:0 "$data"
chmod 700 "$data"
# The disks keep their content through a reboot, and with it the host's identity.
uuid=$(blkid -p -o value -s UUID "$device")
echo "UUID=$uuid $data auto nofail,x-systemd.before=hostd.service 0 0" >>{fstab}
"""


def script(data_dir: str, *, names: str = "/dev/disk/by-id", fstab: str = "/etc/fstab") -> str:
    """Return the script, which may be repeated. ``names`` has udev's links to the disks."""
    return _SCRIPT.format(
        data=shlex.quote(data_dir),
        names=shlex.quote(names),
        fstab=shlex.quote(fstab),
        not_used=NOT_USED,
    )
