"""Keeps a container's PATH in its login shells.

``/etc/profile`` replaces PATH, and agents run their commands with ``bash -lc``. Such a shell would
miss the Python that conda, a virtual environment or a Dockerfile's ``ENV`` has put on PATH.
The script is a file of the writable layer and no mount, because Dockerfiles run ``chmod`` on all
files of its directory.
"""

from __future__ import annotations

import os
import shlex

from hostd.runtime.oci import rootfs
from hostd.runtime.oci.bundle import DEFAULT_PATH, LOGIN_SCRIPT
from hostd.runtime.spec import ContainerSpec


def keep_at_login(root_fd: int, spec: ContainerSpec, *, owner: int) -> None:
    """Make login shells begin their PATH with the container's, if the image has scripts for them.

    Workspaces and Slurm's jobs bring a script of their own.
    """
    path = spec.env.get("PATH", DEFAULT_PATH)
    if path == DEFAULT_PATH or spec.profile == "login" or LOGIN_SCRIPT in spec.placed:
        return
    text = f'export PATH={shlex.quote(path)}:"$PATH"\n'
    has_scripts = all(rootfs.is_directory(root_fd, name) for name in ("etc", "etc/profile.d"))
    if has_scripts and rootfs.read_text(root_fd, LOGIN_SCRIPT) != text:
        rootfs.place(root_fd, LOGIN_SCRIPT, os.fsencode(text), owner=owner)
