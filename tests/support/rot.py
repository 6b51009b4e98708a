"""Damages stored files as a medium does: the bytes change, and the file's size and times do not."""

import json
import mmap
import os
import subprocess

import hostd
from tests.cluster.lab import wait_for
from tests.support.small_lab import MIB, busybox_root

PROBE_BYTES = 64
SMALL, MEDIUM, CHUNKED = 20_000, 3 * MIB, 17 * MIB
"""Files of these sizes are read in groups, whole, and in chunks."""


def rot(lab, number, content):
    """Zero eight bytes in the middle of a stored file, on the disk of a ``SmallLab``'s host."""
    path, at = lab.blob_path(number, content), len(content) // 2 // 4096 * 4096
    probe, before = content[at : at + PROBE_BYTES], path.stat()
    subprocess.run(["sync", "-f", path], check=True, timeout=60)
    with (lab.work / f"disk-{number}").open("r+b") as disk, mmap.mmap(disk.fileno(), 0) as blocks:
        found = -1
        while (found := blocks.find(probe, found + 1)) >= 0:
            blocks[found : found + 8] = bytes(8)
    with path.open("rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    assert path.read_bytes() != content
    assert path.stat().st_ctime_ns == before.st_ctime_ns


def put(lab, content):
    """Put a file into a new volume, and return the volume's name once every host has a copy."""
    name = f"v{os.urandom(4).hex()}"
    (lab.work / "model").write_bytes(content)
    lab.ctl("volume", "create", name)
    lab.ctl("volume", "put", name, "model", "model")
    wait_for("all copies", lambda: len(lab.holders(content)) == len(lab.hosts))
    return name


def put_rotten(lab, size):
    """Return a new volume and the content of its file, whose copy on host 1 is rotten."""
    volume = put(lab, content := os.urandom(size))
    rot(lab, 1, content)
    return volume, content


def read(lab, volume):
    return b"".join(hostd.Volume.from_name(volume, client=lab.host(1).client()).read_file("model"))


def checks(lab):
    found = json.loads(lab.try_ctl("-o", "json", "cluster", "check").stdout)
    return {each["id"]: each for each in found["items"]}


def import_rotten_image(lab, name):
    root = busybox_root(lab.work / name)
    (root / "weights").write_bytes(content := os.urandom(SMALL))
    lab.ctl("image", "import", root, "--name", name)
    wait_for("all copies", lambda: len(lab.holders(content)) == len(lab.hosts))
    rot(lab, 1, content)
    return content
