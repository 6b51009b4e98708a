"""Disks and mounts that are slow, hang or fail while their host keeps running."""

import contextlib
import ctypes
import fcntl
import os
import struct
import subprocess
from pathlib import Path

FOREVER_S = 1e6
FAILING = -1
EXT4_IOC_SHUTDOWN, AFTER_FLUSH = 0x8004587D, 1
MNT_DETACH = 2


class SlowSyncs:
    """Delays the syncs of daemons. Create it before they start."""

    def __init__(self, directory, hosts):
        library, source = directory / "slow_sync.so", Path(__file__).with_name("slow_sync.c")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True, timeout=120)
        self._files = {host: directory / f"sync-{number}" for number, host in enumerate(hosts)}
        for host, file in self._files.items():
            others = [word.partition("=")[2] for word in host.prefix if "LD_PRELOAD=" in word]
            preload = ":".join([*others, str(library)])
            host.prefix = [*host.prefix, "env", f"LD_PRELOAD={preload}", f"HOSTD_TEST_SYNC={file}"]

    def set(self, seconds, *hosts):
        for host in hosts:
            new = self._files[host].with_suffix(".new")
            new.write_text(str(seconds))
            new.replace(self._files[host])

    @contextlib.contextmanager
    def taking(self, seconds, *hosts):
        self.set(seconds, *hosts)
        try:
            yield
        finally:
            self.set(0, *hosts)


@contextlib.contextmanager
def hung_mount(place):
    """Cover a directory with a file system whose server never answers."""
    libc = ctypes.CDLL(None, use_errno=True)
    device = os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={device},rootmode=40000,user_id=0,group_id=0,allow_other".encode()
    try:
        assert libc.mount(b"nas", bytes(place), b"fuse", 0, options) == 0, ctypes.get_errno()
        yield
    finally:
        os.close(device)
        libc.umount2(bytes(place), MNT_DETACH)


def break_disk(place):
    """Shut an ext4 file system down, as the kernel does after errors of its device."""
    assert os.path.ismount(place), place
    directory = os.open(place, os.O_RDONLY)
    try:
        fcntl.ioctl(directory, EXT4_IOC_SHUTDOWN, struct.pack("I", AFTER_FLUSH))
    finally:
        os.close(directory)


@contextlib.contextmanager
def frozen_disk(place):
    """Let every write to a file system wait, not only its syncs."""
    assert os.path.ismount(place), place
    subprocess.run(["fsfreeze", "--freeze", place], check=True, timeout=120)
    try:
        yield
    finally:
        subprocess.run(["fsfreeze", "--unfreeze", place], check=True, timeout=120)
