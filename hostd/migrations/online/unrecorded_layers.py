"""Tells whose a writable layer is that a release up to 0.4.0 has left at a reboot.

Those releases wrote no record, and mounted every layer without fsync. So such a layer is kept
apart: a job's among the files of its attempt, and any other for an admin.
"""

from __future__ import annotations

import os
from pathlib import Path

from hostd.agent.functions.function_spec import OUTPUT_TARGET
from hostd.fs import mounting
from hostd.ids import is_guest
from hostd.jobs.not_results import not_results
from hostd.jobs.saved_state import SavedPaths
from hostd.jobs.saving import JobOrigin, subject_of
from hostd.store import Store


async def inspect_layer(store: Store, host_id: str, upper: Path) -> JobOrigin | bool:
    """Return a record for a job's layer, or else whether the layer may have unsaved files."""
    if is_guest(host_id) or not mounting.is_volatile(upper.with_name("work")):
        return False
    if upper.with_name("committed").exists():
        return _has_written_files(upper)
    row = await store.jobs.attempt(upper.parent.name)
    if row is None or row.outcome not in ("running", "lost"):
        return False
    job = await store.jobs.get(row.job_id)
    if job is None:
        return row.kind == "workspace"
    earlier = (await store.jobs.files_by_rank(job.id, row.position)).get(row.rank)
    directory = job.program.directory
    # The image's home is not known here, and may be the working directory.
    dropped = [each.path for each in job.program.mounts]
    for home in ("/root", directory):
        dropped += not_results(job.program.env, home, directory)
    # The last save stays beside this layer, so the layer needs only what the attempt has written.
    return JobOrigin(
        subject=subject_of(job, row),
        images=(earlier, *job.layers) if earlier else job.layers,
        paths=SavedPaths(directory, OUTPUT_TARGET, tuple(dropped)),
        earlier=None,
        below=job.layers,
    )


def _has_written_files(upper: Path) -> bool:
    """Return whether a volume's layer has files with data, unlike that of a read-only mount."""
    return any(
        os.lstat(name, dir_fd=parent).st_blocks
        for _, _, names, parent in os.fwalk(upper)
        for name in names
    )
