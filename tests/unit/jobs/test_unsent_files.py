"""What a job on an instance is told about the files that the lab does not have yet."""

import asyncio
import os

import pytest

from hostd.cloud.bootstrap.boot import Notice
from hostd.cloud.bootstrap.instance import MachineEnd
from hostd.fs.saving.walk import Scope
from hostd.fs.tree import Node, directory
from hostd.jobs import unsent_files
from hostd.jobs.unsent_files import Place, UnsentFiles, unsent_in

KIB = 1_024
SCOPE = Scope(["/work"], ["/work/cache"], optional=["/home"])


def write(upper, path, kib):
    (upper / path).parent.mkdir(parents=True, exist_ok=True)
    (upper / path).write_bytes(os.urandom(kib * KIB))
    return (upper / path).stat()


def test_only_saved_directories_count_and_the_home_is_not_named(tmp_path):
    for path in ("work/model.pt", "work/cache/a", "tmp/b", "home/token"):
        write(tmp_path, path, 8)
    (tmp_path / "work/link").symlink_to(tmp_path / "tmp")
    found = sorted(unsent_in(Place(tmp_path, None, SCOPE)))
    assert found == [(8 * KIB, b""), (8 * KIB, b"/work/model.pt")]


def test_a_delivered_file_counts_again_when_it_has_changed(tmp_path):
    facts = write(tmp_path, "model.pt", 8)
    file = Node(mode=facts.st_mode, size=facts.st_size, mtime_ns=facts.st_mtime_ns)
    place = Place(tmp_path, directory().replace(children={b"model.pt": file}), Scope(), b"runs:")
    assert list(unsent_in(place)) == []
    os.utime(tmp_path / "model.pt", ns=(0, facts.st_mtime_ns + 1))
    assert list(unsent_in(place)) == [(8 * KIB, b"runs:/model.pt")]


class Watched:
    """A job with a checkpoint that needs 50 s to reach the lab."""

    def __init__(self, upper):
        write(upper, "work/model.pt", 40)
        self.end, self.said = MachineEnd(), []
        self.end.note_rate(KIB)

        async def places():
            return [Place(upper, None, SCOPE)]

        self.files = UnsentFiles(self.end, self.said.append)
        self.files.begin(places)

    async def until(self, is_true):
        async with asyncio.timeout(30):
            while not is_true():  # noqa: ASYNC110
                await asyncio.sleep(0.005)


@pytest.fixture
async def job(tmp_path, monkeypatch):
    monkeypatch.setattr(unsent_files, "POLL_S", 0.005)
    job = Watched(tmp_path)
    task = asyncio.create_task(job.files.run())
    yield job
    task.cancel()
    await asyncio.wait([task])


@pytest.mark.parametrize(("notice_s", "warnings"), [(30, 1), (120, 0)])
async def test_a_checkpoint_that_would_not_cross_within_the_notice_is_warned_of(
    job, notice_s, warnings
):
    job.end.notice_s = notice_s
    await job.until(lambda: job.files.save_s == 50)
    wanted = "/work/model.pt (40 KiB), need about 50s to reach the lab at 1 KiB/s"
    assert [wanted in each for each in job.said] == [True] * warnings


async def test_the_last_files_are_announced_and_their_arrival_is_confirmed(job):
    job.end.note(Notice(left_s=170, text=""))
    job.files.note_exit("preempted")
    await job.until(lambda: job.said)
    job.files.finish(is_saved=True)
    assert "they are lost unless a later line says" in job.said[0]
    assert job.said[1:] == ["the job's last files have reached the lab"]


async def test_the_files_that_have_not_arrived_are_named_before_the_end(job):
    job.end.note(Notice(left_s=2, text=""))
    await job.until(lambda: job.said)
    assert "/work/model.pt (40 KiB) did not reach the lab in time" in job.said[0]
