"""What a kept job protects from expiry and from garbage collection, on the real tables."""

import asyncio
import contextlib

import pytest

from hostd.ids import image_id
from hostd.model.jobs import JobProgram, JobTerms
from hostd.store import CommitVolume, CreateObject, DeleteObject
from hostd.store.mentions import Mentions
from hostd.store.volumes import PruneVolume
from hostd.store.work import jobs
from hostd.store.work.job_volumes import JobVolumes, KeepJob, MountedVersion
from tests.fakes.job_lab import JobLab

OLD, NEW = image_id(bytes(32)), image_id(bytes([1]) * 32)
VOLUME, JOB, CONTAINER = "vo-1", "fc-1", "ct-1"


@pytest.fixture
def lab():
    """A job that has ended, and has read the first of two versions of a volume."""
    lab = JobLab()
    lab.db.execute("INSERT OR IGNORE INTO environments (name, created_at_us) VALUES ('main', 0)")
    lab.apply(
        CreateObject(at_us=1, id=VOLUME, object_kind="volume", environment="main", name="data")
    )
    for version, image in enumerate((OLD, NEW), 1):
        lab.apply(
            CommitVolume(
                at_us=1, volume_id=VOLUME, version=version, image_id=image, entries=1, size_bytes=1
            )
        )
    fixed = {"name": "train", "owner": "ada", "environment": "main", "layers": ()}
    status = jobs.JobStatus("succeeded", ended_at_us=5)
    lab.apply(
        jobs.AddJob(at_us=2, id=JOB, terms=JobTerms(), program=JobProgram(), status=status, **fixed)
    )
    attempt = jobs.NewAttempt(CONTAINER, JOB, 0, 1, "h-1", (), 3)
    lab.apply(jobs.ChangeJobs(at_us=3, epoch=lab.epoch, attempts=(attempt,)))
    lab.apply(jobs.ReportJobAttempts(at_us=4, volumes=(MountedVersion(CONTAINER, VOLUME, 1, OLD),)))
    return lab


def protected(lab):
    """Return whether garbage collection spares the old version, and whether a replay expects so."""
    lab.snapshot = lambda: contextlib.nullcontext(lab)
    images = asyncio.run(Mentions(lab).all(uploads_since_us=0)).images
    return OLD in images, [
        each.is_stored for each in asyncio.run(JobVolumes(lab).read_by(JOB, None))
    ]


def expired(lab):
    return lab.apply(jobs.ExpireJobs(at_us=9, before_us=9))


def test_a_job_that_is_not_kept_holds_no_version_and_expires(lab):
    assert protected(lab) == (True, [True])
    lab.apply(PruneVolume(at_us=6, volume_id=VOLUME, version=2))
    assert protected(lab) == (False, [False])
    assert (expired(lab), protected(lab)) == (1, (False, []))


def test_a_kept_job_and_its_version_outlast_expiry_and_the_volume(lab):
    lab.apply(KeepJob(at_us=6, id=JOB, is_kept=True))
    lab.apply(DeleteObject(at_us=7, id=VOLUME))
    assert (expired(lab), protected(lab)) == (0, (True, [True]))
    lab.apply(KeepJob(at_us=8, id=JOB, is_kept=False))
    assert (protected(lab), expired(lab)) == ((False, [False]), 1)
