"""A job that is preempted starts again, as the same call and without a retry."""

import pytest

from hostd.ids import AppId, FunctionId, new_id
from hostd.model import FunctionDefinition, FunctionSpec
from hostd.model.apps import JOB_MODULE
from hostd.scheduler.resources import Resources
from tests.fakes.cluster_of_one import ClusterOfOne

IMAGE = "im-" + "a" * 26


def submit(one, owner):
    spec = FunctionSpec(
        name="job", image_id=IMAGE, module=JOB_MODULE, qualname="run", cpu=1.0, single_use=True,
        timeout_s=86_400,
    )  # fmt: skip
    app_id, function_id = AppId(new_id("ap")), FunctionId(new_id("fu"))
    function = FunctionDefinition(id=function_id, app_id=app_id, spec=spec, layers=(IMAGE,))
    one.scheduler.add_app("train", [function], app_id, one.sink, owner=owner)
    return one.call(function_id, owner.encode(), kind="unary")


@pytest.mark.parametrize("after_s", [0, 600])
async def test_the_newest_borrowed_job_makes_way_if_the_admin_allows_it(after_s):
    one = ClusterOfOne(capacity=Resources(cpu=2.0, memory_mib=4_096))
    one.allocator.preempt_after_s = after_s
    calls = []
    for _ in range(2):
        calls.append(submit(one, "ada"))
        one.launcher.last.ready()
        one.advance(1)
    older, newer = one.launcher.containers
    submit(one, "bo")
    assert not older.is_told_to_end and not newer.is_told_to_end  # noqa: PT018
    one.advance(600)
    one.allocator.tick()
    one.advance(1)
    assert (older.is_told_to_end, newer.is_told_to_end) == (False, bool(after_s))
    if after_s:
        assert 'preempted, as its owner holds more than a share: bo\'s job "train"' in (
            one.scheduler.container(newer.id).reason
        )
        newer.exit(None, "stopped on request")
        for payload in (b"bo", b"ada"):
            container = one.launcher.last
            container.ready()
            assert container.payload == payload
            container.answer()
            container.exit(None, "stopped on request")
        assert one.sink.results(calls[1]) == [(0, "ok")]
