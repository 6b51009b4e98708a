"""Gives a host up while its work runs on, and brings it back."""

from contextlib import contextmanager

from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for


@contextmanager
def given_up(lab, number):
    """Cut a host off and declare it lost. Yield another host, and then bring it back."""
    host = lab.hosts[number - 1]
    other = next(each for each in lab.hosts if each is not host)
    host_id = host_id_of(host)
    lab.cut(number)
    try:
        wait_for("the loss", lambda: not other.hostctl("-y", "host", "lost", host_id).returncode)
        yield other
    finally:
        lab.heal()
    wait_for("the host's return", lambda: all(map(lab.is_whole, lab.hosts)))


def wait_for_last_saves(host, container_id):
    """Wait until a host has saved and deleted all writable layers of a container."""
    layers = host.data_dir / "rootfs"
    wait_for(f"the last saves of {container_id}", lambda: not [*layers.glob(f"{container_id}*")])
