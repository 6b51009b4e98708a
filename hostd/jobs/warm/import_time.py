"""Finds the ordinary jobs for which ``--warm`` would have saved most of the time. It all blocks."""

from __future__ import annotations

import os
from contextlib import suppress

from hostd.errors import ContainerStartError
from hostd.jobs.warm.plan import make_plan
from hostd.runner.import_timer import TIME_FILE
from hostd.runtime.oci import rootfs
from hostd.runtime.spec import ContainerSpec

IMPORTS_MIN_US = 1_000_000
"""Shorter imports are not worth a suggestion."""


def prepare(spec: ContainerSpec) -> None:
    """Make the file into which the job's interpreter writes the time of its imports."""
    with suppress(ContainerStartError), rootfs.opened(spec.rootfs) as root_fd:
        rootfs.place(root_fd, TIME_FILE, b"", owner=rootfs.resolve_user(root_fd, spec.user).uid)


def saving_us(spec: ContainerSpec, run_us: int) -> int:
    """Return the time of an ended job's imports, if it is most and a template can do them."""
    with suppress(ContainerStartError, OSError, ValueError):  # The job may write anything there.
        with rootfs.opened(spec.rootfs) as root_fd, rootfs.opened_file(root_fd, TIME_FILE) as file:
            import_us = int(os.read(file, 20))
        if max(IMPORTS_MIN_US, run_us // 2) <= import_us <= run_us:
            make_plan(spec)  # It raises for a program that cannot be forked.
            return import_us
    return 0
