"""Shows what the pool of the tests' own process is used for, and kills its processes."""

import contextlib

import psutil

from hostd.pool.processes import POOL


def record_kinds(monkeypatch):
    """Return a set that gets the kind of each task. The tasks still run in the pool."""
    kinds = set()
    submit = POOL.submit

    def record(call, lane, **options):
        kinds.add(lane.kind)
        return submit(call, lane, **options)

    monkeypatch.setattr(POOL, "submit", record)
    return kinds


def kill_workers():
    """Return how many processes were killed."""
    count = 0
    for child in psutil.Process().children():
        with contextlib.suppress(psutil.Error):
            if "hostd.pool.worker" in child.cmdline():
                child.kill()
                count += 1
    return count
