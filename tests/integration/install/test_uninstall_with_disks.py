"""What uninstalling does to a data disk, to added disks, and to disks that are not hostd's."""

from pathlib import Path

import msgspec
import pytest

from hostd.fs.disks.roster import Entry, Roster
from tests.machine import Machine

pytestmark = pytest.mark.root

ADDED = ("/srv/disk one", "/srv/taken", "/srv/absent")
ROSTER = Roster(store_id="ours", entries=dict.fromkeys(ADDED, Entry(is_used=True)))
DISKS = f"""
cd /srv
for disk in data data/backups 'disk one' taken; do mkdir "$disk"; mount -t tmpfs disk "$disk"; done
mkdir data/cas 'disk one/hostd-store' taken/hostd-store backups
mount --bind data/backups backups
touch data/state.db backups/monday 'disk one/theirs'
echo '{msgspec.json.encode(ROSTER).decode()}' >data/cas/directories.json
printf ours >'disk one/hostd-store/owner'
printf another >taken/hostd-store/owner
"""
UNINSTALL = "sh install.sh --uninstall --yes --data-dir /srv/data"


@pytest.fixture
def machine():
    with Machine(Path("/")) as made:
        made.run("mount -t tmpfs srv /srv" + DISKS)
        yield made


def files(machine):
    return set(machine.run("find /srv -type f -printf '%P\\n'").stdout.splitlines())


def test_only_hostds_data_is_deleted_and_what_stays_is_named(machine):
    done = machine.run(UNINSTALL)

    machine.run("mountpoint /srv/data")
    assert files(machine) == {"backups/monday", "disk one/theirs", "taken/hostd-store/owner"}
    assert "/srv/absent/hostd-store was not found" in done.stderr
    assert "/srv/data/backups is unmounted and keeps its files" in done.stderr


def test_kept_data_stays_mounted(machine):
    machine.run(f"{UNINSTALL} --keep-data")

    assert {"data/state.db", "disk one/hostd-store/owner"} <= files(machine)
