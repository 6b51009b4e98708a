"""Which versions of volumes an input must see, and answers that wait for a commit."""

from __future__ import annotations

import pytest

from hostd.errors import ConnectionError
from hostd.ids import CallId, new_id
from hostd.model import VolumeMount

VOLUME = "vo-" + "a" * 26
COLLISION = b'{"code":"conflict","detail":"another writer was first"}'


@pytest.fixture
def versions(one):
    one.scheduler._engine._newest_version = (newest := {VOLUME: 1}).get
    return newest


def warm(one, **fields):
    mounts = (VolumeMount(path="/data", volume_id=VOLUME),)
    function = one.function(mounts=mounts, min_containers=1, max_containers=1, **fields)
    (container,) = one.launcher.live
    container.ready()
    return function, container


def floors(container):
    return [each[VOLUME] for each in container.floors]


@pytest.mark.parametrize(("is_list", "wanted"), [(True, [1, 1, 1]), (False, [1, 1, 2])])
async def test_an_input_needs_the_version_of_its_arrival_or_of_its_list(
    one, versions, is_list, wanted
):
    (function, container), call = warm(one), CallId(new_id("fc"))
    one.scheduler.open_call(call, function, "map", one.sink, is_list=is_list)
    one.scheduler.add_inputs(call, [b"a", b"b"], last=False)
    versions[VOLUME] = 2
    one.scheduler.add_inputs(call, [b"c"], last=True)
    versions[VOLUME] = 3
    for _ in range(3):
        container.answer()
    assert floors(container) == wanted


async def test_a_retry_needs_the_newest_version(one, versions):
    function, container = warm(one, max_retries=1)
    one.call(function, b"a")
    versions[VOLUME] = 5
    container.raise_error()
    one.advance(10)
    assert floors(container) == [1, 5]


@pytest.mark.parametrize(("problem", "status"), [(b"", "ok"), (COLLISION, "failed")])
async def test_the_next_input_runs_while_an_answer_waits_for_its_commit(one, problem, status):
    function, container = warm(one, max_retries=3)
    call = one.call(function, b"a", b"b")
    container.return_before_commit()
    assert (container.payload, one.sink.results(call)) == (b"b", [])
    container.return_before_commit()
    container.commit(problem)
    assert one.sink.results(call) == [(0, status), (1, status)]


async def test_an_input_whose_commit_is_lost_with_its_host_runs_again(one):
    function, container = warm(one)
    one.call(function, b"a", b"b")
    container.return_before_commit()
    container.exit(ConnectionError("its host is gone"))
    one.advance(10)
    (successor,) = one.launcher.live
    successor.ready()
    successor.answer()
    assert successor.sent == [b"a", b"b"]


async def test_a_commit_that_never_ends_costs_its_container(one):
    function, container = warm(one, timeout_s=10)
    one.call(function, b"a")
    container.return_before_commit()
    one.advance(9)
    assert not container.is_told_to_end
    one.advance(2)
    assert container.is_told_to_end
