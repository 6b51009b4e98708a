"""A run finishes on the version on which it began, and a changed secret replaces containers."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from hostd.errors import EnterError, NotFoundError
from hostd.functions.adoption import CLAIM_S
from hostd.ids import CallId, FunctionId, new_id
from hostd.model import MethodSpec, Retries, WebSpec
from tests.fakes.cluster_of_one import ClusterOfOne
from tests.support.app_versions import VersionedApp

EARLIER_CALL = "fc-" + "0" * 26
VARIANT = "+eyJvcHRpb25zIjp7ImNwdSI6MX19"
"""It asks for one core."""


def deployed(one: ClusterOfOne, **fields: Any) -> VersionedApp:
    app = VersionedApp(one, **fields)
    app.deploy()
    return app


@pytest.mark.parametrize(
    "fields", [{}, {"inputs_max": 2}, {"batch_size_max": 2}, {"single_use": True}], ids=str
)
async def test_a_map_that_has_begun_keeps_its_version_and_a_later_call_does_not(
    one: ClusterOfOne, fields: dict[str, Any]
) -> None:
    app = deployed(one, max_containers=1, **fields)
    earlier = one.call(app.step, *[b"earlier"] * 7)
    app.start_all()
    app.deploy()
    later = one.call(app.step, b"later")
    for _ in range(10):
        app.start_all()
        for container in [each for each in one.launcher.live if each.inputs]:
            container.answer()
    ran = {(sent, e.function.version) for e in one.launcher.containers for sent in e.sent}
    assert ran == {(b"earlier", 1), (b"later", 2)}
    assert len(one.sink.results(earlier)) == 7
    assert [(await one.scheduler.call(each)).version for each in (earlier, later)] == [1, 2]


@pytest.mark.parametrize("reference", ["", VARIANT])
@pytest.mark.parametrize("has_step", [True, False])
async def test_nested_calls_get_the_version_of_their_run_after_two_deployments(
    one: ClusterOfOne, reference: str, has_step: bool
) -> None:
    app = deployed(one)
    one.call(app.night, b"night")
    night = app.running(b"night")
    app.deploy(has_step=has_step)
    app.deploy(has_step=has_step)
    one.advance(2 * CLAIM_S)
    one.call(FunctionId(app.step + reference), b"step", by=night)
    assert app.running(b"step").function.version == 1


async def test_a_client_cannot_call_a_function_that_only_an_earlier_version_has(
    one: ClusterOfOne,
) -> None:
    app = deployed(one)
    app.deploy(has_step=False)
    with pytest.raises(NotFoundError):
        one.call(app.step, b"step")


async def test_the_nested_call_of_a_web_request_gets_the_version_that_answers_it(
    one: ClusterOfOne,
) -> None:
    methods = [MethodSpec(name="web", web=WebSpec(kind="wsgi")), MethodSpec(name="load")]
    app = deployed(one, is_class=True, methods=methods)
    one.call(FunctionId(f"{app.night}:web"), b"request", kind="unary")
    server = app.running(b"request")
    app.deploy()
    one.call(FunctionId(f"{app.step}:load"), b"load", by=server)
    assert app.running(b"load").function.version == 1


@pytest.mark.parametrize("has_endpoint", [False, True])
async def test_a_retry_runs_on_the_version_of_the_first_attempt(
    one: ClusterOfOne, has_endpoint: bool
) -> None:
    methods = [MethodSpec(name="web", web=WebSpec(kind="wsgi"))] * has_endpoint
    methods.append(MethodSpec(name="load"))
    app = deployed(one, is_class=True, methods=methods, retries=Retries(max_retries=1))
    one.call(FunctionId(f"{app.step}:load"), b"load")
    first = app.running(b"load")
    app.deploy()
    first.exit(EnterError("it has crashed"))
    one.advance(5)
    assert app.running(b"load").function.version == 1


async def test_a_spawned_call_that_has_not_begun_takes_the_new_version(one: ClusterOfOne) -> None:
    app = deployed(one, max_containers=1)
    one.call(app.step, b"runs")
    app.start_all()
    call = CallId(new_id("fc"))
    one.scheduler.open_call(call, app.step, "unary", one.sink, stored_at_us=one.clock.wall_us())
    one.scheduler.add_inputs(call, [b"waits"], last=True)
    app.deploy()
    assert app.running(b"waits").function.version == 2


async def test_recreate_moves_the_runs_of_all_earlier_versions(one: ClusterOfOne) -> None:
    app = deployed(one)
    one.call(app.night, b"night")
    app.start_all()
    app.deploy()
    app.deploy(recreate=True)
    assert app.running(b"night").function.version == 3


async def test_an_earlier_version_is_in_use_until_its_run_ends(one: ClusterOfOne) -> None:
    app = deployed(one, min_containers=1)
    one.call(app.night, b"night")
    night = app.running(b"night")
    app.deploy()
    assert {each.version for each in one.scheduler.definitions()} == {1, 2}
    night.answer()
    one.advance(1.1)
    assert night.is_told_to_end
    assert {each.version for each in one.scheduler.definitions()} == {2}
    app.start_all()
    one.advance(CLAIM_S + 5)
    assert {each.version for each in one.scheduler.startable()} == {2}


async def test_stopping_the_app_ends_its_earlier_versions(one: ClusterOfOne) -> None:
    app = deployed(one)
    call = one.call(app.night, b"night")
    night = app.running(b"night")
    app.deploy()
    one.scheduler.stop_app(app.id, "enough")
    assert night.is_told_to_end
    assert one.sink.ends[call]["problem"]["code"] == "cancelled"


async def test_a_new_leader_resumes_a_clients_map_on_its_version(one: ClusterOfOne) -> None:
    app = VersionedApp(one)
    app.leave(app.functions(1)[1], f"{EARLIER_CALL}:0")
    app.version = 1
    app.deploy()
    assert one.scheduler.versions.take_wanted() == {(app.id, 1)}
    one.scheduler.add_version(app.id, 1, app.functions(1))
    call = CallId(new_id("fc"))
    one.scheduler.open_call(call, app.step, "map", one.sink, origin=EARLIER_CALL)
    one.scheduler.add_inputs(call, [b"first", b"second"], last=True, numbers=[0, 1])
    assert app.running(b"second").function.version == 1


async def test_a_new_leader_ends_the_container_of_an_unpublished_version(one: ClusterOfOne) -> None:
    app = VersionedApp(one, web=WebSpec(kind="wsgi"))
    app.leave(app.functions(2)[0])
    app.deploy()
    assert one.launcher.last.is_told_to_end


async def test_the_rest_of_a_run_gets_a_changed_secret_and_keeps_its_version(
    one: ClusterOfOne,
) -> None:
    one.scheduler.note_secrets({"st-1": "old"})
    app = deployed(one, secrets=["st-1"], max_containers=1)
    call = one.call(app.step, b"runs", b"waits")
    before = app.running(b"runs")
    app.deploy()
    one.scheduler.note_secrets({"st-1": "new"})
    assert not before.is_told_to_end
    after = app.running(b"waits")
    assert (after.function.version, after.function.secret_revisions) == (1, (("st-1", "new"),))
    before.answer()
    after.answer()
    assert one.sink.results(call) == [(0, "ok"), (1, "ok")]


@pytest.mark.parametrize("revisions", [{"st-1": "old", "st-2": "new"}, {}], ids=str)
async def test_another_or_a_deleted_secret_replaces_nothing(
    one: ClusterOfOne, revisions: dict[str, str]
) -> None:
    one.scheduler.note_secrets({"st-1": "old", "st-2": "old"})
    warm = one.container(deployed(one, secrets=["st-1"]).step)
    one.scheduler.note_secrets(revisions)
    assert not warm.is_told_to_end


@pytest.mark.parametrize(("revision", "is_ended"), [("old", True), ("new", False)])
async def test_a_new_leader_ends_a_container_only_if_its_secret_has_changed(
    one: ClusterOfOne, revision: str, is_ended: bool
) -> None:
    one.scheduler.note_secrets({"st-1": "new"})
    app = VersionedApp(one, secrets=["st-1"])
    app.leave(replace(app.functions(1)[0], secret_revisions=(("st-1", revision),)))
    app.deploy()
    assert one.launcher.last.is_told_to_end == is_ended
