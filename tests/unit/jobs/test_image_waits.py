"""A job with a recipe starts no attempt until the leader has seen to its image."""

import pytest
from msgspec.structs import replace

from hostd.store.work.job_actions import Revision
from tests.fakes.job_lab import JobLab, at_once
from tests.fakes.unlike_hosts import host

IMAGE = "im-" + "a" * 26


@pytest.fixture
def lab():
    return JobLab(host("one", cpu=4), host("two", cpu=4))


def build(lab):
    job, wait = lab.open.due_images.popleft()
    row = at_once(lab.records.get(job.id))
    terms = replace(row.terms, image_id=IMAGE)
    built = Revision(
        job_id=job.id, at_us=1, user="hostd", terms=terms, program=row.program, layers=(IMAGE,)
    )
    lab.open.image_ready(job, wait, built)
    lab.settle()


def test_later_jobs_take_the_room_while_an_image_is_built(lab):
    lab.submit("first", recipe="blob", cpu=4)
    lab.submit("second", array="0-1", cpu=4)
    assert lab.states("first", "second") == ["queued", "running"]


def test_a_new_leader_builds_the_image_of_a_held_back_job_at_once(lab):
    lab.submit("before")
    lab.submit("a", recipe="blob", dependency="afterok:{before}")
    lab.new_leader()
    build(lab)
    lab.end("before", "succeeded")
    lab.settle()
    assert lab.running("a") == [0]
    assert at_once(lab.actions.revisions(lab.ids["a"])) == []


def test_the_image_is_searched_for_after_a_lost_attempt(lab):
    lab.submit("a", recipe="blob")
    build(lab)
    lab.end("a", "lost")
    lab.settle(60)
    assert lab.running("a") == []
    lab.open.image_ready(*lab.open.due_images.popleft())
    lab.settle()
    assert lab.running("a") == [0]


def test_an_image_that_cannot_be_built_again_fails_only_the_waiting_tasks(lab):
    lab.submit("a", recipe="blob", array="0-4", cpu=4)
    build(lab)
    lab.new_leader()
    lab.open.image_failed(*lab.open.due_images.popleft(), "could not be started")
    lab.settle()
    assert lab.status("a").counts == {"running": 2, "failed": 3}


@pytest.mark.parametrize("holder", ["one", "two"])
def test_a_job_goes_to_the_only_host_with_its_image_although_that_is_busier(lab, holder):
    lab.submit("busy", cpu=3, hosts=(holder,))
    (busy,) = lab.attempts("busy")
    lab.allocator.ledger.new_images[IMAGE] = busy.host_id, 10**9
    lab.submit("a", image_id=IMAGE, array="0-1")
    assert [each.host_id == busy.host_id for each in lab.attempts("a")] == [True, False]
