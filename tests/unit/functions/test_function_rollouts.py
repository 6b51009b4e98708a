"""Every kind of function rolls, and a version that replaces containers shows whether it starts."""

from __future__ import annotations

from dataclasses import replace

import pytest

from hostd.errors import EnterError
from hostd.functions import rollouts
from hostd.ids import AppId, FunctionId
from hostd.model import MethodSpec, WebSpec
from tests.fakes.cluster_of_one import ClusterOfOne

TYPO = EnterError("no such file")
Progress = tuple[list[str], list[str]]


def deploy(one: ClusterOfOne, function: FunctionId, *, recreate: bool = False) -> None:
    new = replace(one.scheduler.definition(function), is_deployed=True)
    one.scheduler.replace_app(AppId(one.app_id), [new], recreate=recreate, reason="a new version")
    one.advance(0.1)


def progress(one: ClusterOfOne) -> Progress:
    pools = one.scheduler.pools_of(AppId(one.app_id))
    return rollouts.starting(pools), [each.text for each in rollouts.failed_starts(pools)]


async def test_a_class_serves_its_endpoint_with_the_old_version_but_not_its_methods(
    one: ClusterOfOne,
) -> None:
    methods = [MethodSpec(name="web", web=WebSpec(kind="wsgi")), MethodSpec(name="embed")]
    function = one.function(is_class=True, methods=methods, min_containers=1)
    old = one.launcher.last
    old.ready()
    deploy(one, function)
    one.call(FunctionId(f"{function}:embed"), b"method")
    one.launcher.last.exit(TYPO)
    one.advance(100)
    one.call(FunctionId(f"{function}:web"), b"request", kind="unary")
    assert old.sent == [b"request"]


async def test_both_versions_together_take_inputs_in_at_most_max_containers(
    one: ClusterOfOne,
) -> None:
    function = one.function(web=WebSpec(kind="asgi"), min_containers=3, max_containers=3)
    old = one.launcher.live
    for each in old:
        each.ready()
    deploy(one, function)
    for count, new in enumerate(one.launcher.live[3:], 1):
        new.ready()
        assert sum(each.is_told_to_end for each in old) == count
    assert all(each.is_told_to_end for each in old)


async def test_a_version_that_replaces_an_idle_container_is_tried(one: ClusterOfOne) -> None:
    function = one.function()
    old = one.container(function)
    deploy(one, function)
    assert old.is_told_to_end
    assert progress(one) == (["big"], [])
    old.exit()
    one.launcher.last.exit(TYPO)
    one.advance(100)
    assert progress(one) == ([], ["no such file"])
    assert not one.launcher.live, "nothing waits for it"
    deploy(one, function)
    one.launcher.last.ready()
    assert progress(one) == ([], [])


@pytest.mark.parametrize("case", ["cold", "recreate", "single use"])
async def test_other_deployments_start_nothing(one: ClusterOfOne, case: str) -> None:
    function = one.function(single_use=case == "single use")
    if case != "cold":
        one.call(function, b"runs")
        one.launcher.last.ready()
    before = len(one.launcher.containers)
    deploy(one, function, recreate=case == "recreate")
    assert (len(one.launcher.containers), progress(one)) == (before, ([], []))
