"""Methods, parameters and options: references that say everything."""

from __future__ import annotations

import base64
import json

import pytest

from hostd.errors import InvalidError, NotFoundError, PermissionDeniedError
from hostd.functions import variants
from hostd.ids import ContainerId, FunctionId
from hostd.model import FunctionSpec, MethodSpec
from tests.fakes.cluster_of_one import ClusterOfOne

METHODS = [MethodSpec(name="run"), MethodSpec(name="stream", is_generator=True)]


def variant(function: str, method: str = "", **difference: object) -> FunctionId:
    text = base64.urlsafe_b64encode(json.dumps(difference).encode()).decode().rstrip("=")
    return FunctionId(f"{function}+{text}" + (f":{method}" if method else ""))


def asking(one: ClusterOfOne) -> ContainerId:
    """A container of the app, whose code asks."""
    (container,) = one.scheduler.containers(everything=False)
    return ContainerId(container.id)


def stranger_in(one: ClusterOfOne, environment: str) -> ContainerId:
    """A container of another app."""
    spec = FunctionSpec(name="other", image_id="im-1", module="m", qualname="other")
    one.call(one.app(spec, name="stranger", environment=environment)[0], b"x")
    return asking(one)


async def test_methods_of_a_class_share_its_containers(one: ClusterOfOne) -> None:
    model = one.function("Model", is_class=True, methods=METHODS)
    run = one.call(FunctionId(f"{model}:run"), b"x")
    one.launcher.last.ready()
    one.launcher.last.answer()
    one.call(FunctionId(f"{model}:stream"), b"y", kind="gen")
    assert len(one.launcher.containers) == 1
    assert one.launcher.last.methods == ["run", "stream"]
    assert (await one.scheduler.call(run)).function == "Model.run"


async def test_each_set_of_parameters_has_containers_of_its_own(one: ClusterOfOne) -> None:
    model = one.function("Model", is_class=True, methods=METHODS)
    for name in ("a", "b", "a"):
        one.call(variant(model, "run", parameters={"name": name}), b"x")
        one.advance(1)
    parameters = [each.function.spec.parameters for each in one.launcher.containers]
    assert sorted(parameters[:2]) == ['{"name":"a"}', '{"name":"b"}']
    assert set(parameters) == {'{"name":"a"}', '{"name":"b"}'}


async def test_options_replace_those_of_the_function(one: ClusterOfOne) -> None:
    function = one.function(min_containers=1, memory_mib=100)
    one.call(variant(function, options={"memory_mib": 200, "inputs_max": 7}), b"x")
    spec = one.launcher.last.function.spec
    assert (spec.memory_mib, spec.inputs_max, spec.min_containers) == (200, 7, 0)


@pytest.mark.parametrize(
    "options", [{"memory_mib": -1}, {"nonsense": 1}, {"image_id": "im-1"}, {"cpu": "two"}]
)
async def test_options_that_cannot_be_are_refused(one: ClusterOfOne, options: object) -> None:
    with pytest.raises(InvalidError):
        one.call(variant(one.function(), options=options), b"x")


@pytest.mark.parametrize(
    "options",
    [
        {"secrets": ["se-own", "se-other"]},
        {"mounts": [{"kind": "host", "path": "/data", "host_path": "/srv"}]},
        {"mounts": [{"kind": "bucket", "path": "/data", "bucket": "b", "secret": "se-other"}]},
        {"block_network": False},
        {"restrict_access": False},
    ],
)
async def test_code_in_containers_gives_no_rights(one: ClusterOfOne, options: object) -> None:
    function = one.function(secrets=["se-own"], block_network=True, restrict_access=True)
    one.call(function, b"x")
    with pytest.raises(PermissionDeniedError, match="code in containers cannot give"):
        one.scheduler.check_asked_in_container(variant(function, options=options), asking(one))


async def test_code_in_containers_may_give_what_the_function_has(one: ClusterOfOne) -> None:
    function = one.function(secrets=["se-own"])
    options = {"secrets": ["se-own", "sealed:abc"], "memory_mib": 200}
    one.call(function, b"x")
    one.scheduler.check_asked_in_container(variant(function, options=options), asking(one))
    one.scheduler.check_asked_in_container(function, asking(one))


@pytest.mark.parametrize("options", [{"env": {"PYTHONPATH": "/mine"}}, {"secrets": ["sealed:abc"]}])
async def test_code_in_containers_leaves_the_files_of_other_apps(
    one: ClusterOfOne, options: object
) -> None:
    function, stranger = one.function(), stranger_in(one, "main")
    with pytest.raises(PermissionDeniedError, match="other "):
        one.scheduler.check_asked_in_container(variant(function, options=options), stranger)
    resources = variant(function, options={"memory_mib": 200})
    one.scheduler.check_asked_in_container(resources, stranger)


async def test_code_in_containers_calls_nothing_of_other_environments(one: ClusterOfOne) -> None:
    function = one.function()
    with pytest.raises(PermissionDeniedError, match="is in environment main"):
        one.scheduler.check_asked_in_container(function, stranger_in(one, "dev"))


async def test_references_to_nothing_are_refused(one: ClusterOfOne) -> None:
    model = one.function("Model", is_class=True, methods=METHODS)
    for reference in ("fu-none", f"{model}:fly", model, variant("fu-none", options={})):
        with pytest.raises(NotFoundError):
            one.call(FunctionId(reference), b"x")
    with pytest.raises(InvalidError):
        one.call(FunctionId(f"{model}+%%%:run"), b"x")


async def test_variants_without_work_make_room_for_new_ones(
    one: ClusterOfOne, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(variants, "VARIANTS_MAX", 2)
    function = one.function()
    for count in range(1, 6):
        reference = variant(function, options={"max_containers": count})
        assert one.scheduler.function_stats(reference).backlog == 0
    assert len(one.scheduler._engine.apps.pools) <= 3


async def test_lists_show_a_function_once_with_its_variants(one: ClusterOfOne) -> None:
    function = one.function()
    one.call(function, b"x")
    one.call(variant(function, options={"cpu": 1.0}), b"y")
    (info,) = one.scheduler.app(one.app_id).functions
    assert (info.id, info.containers) == (function, 2)


async def test_variants_stay_when_the_app_is_replaced(one: ClusterOfOne) -> None:
    function = one.function(memory_mib=100)
    reference = variant(function, options={"cpu": 2.0})
    one.call(reference, b"x")
    definition = one.scheduler.definition(function)
    one.scheduler.replace_app(one.app_id, [definition], recreate=True, reason="new version")
    assert one.scheduler.definition(reference).spec.cpu == 2.0
    one.advance(1)
