"""The test start of a version that is not published yet."""

from __future__ import annotations

from typing import Any

import pytest

from hostd.control.apps.proving import Waits, to_prove, wait_for_proofs
from hostd.errors import EnterError, ExecutionError, ResourceExhaustedError
from hostd.functions.proofs import IMPORT_ONLY
from hostd.model import FunctionSpec, Schedule, WebSpec
from tests.fakes.cluster_of_one import AMPLE, ClusterOfOne
from tests.support.app_versions import IMAGE, VersionedApp

WEB = WebSpec(kind="wsgi")
TESTED = {"night": False}


def candidate(app: VersionedApp) -> Any:
    return app.one.scheduler.candidate("etl", app.functions(app.version + 1), TESTED, "")


def spec(name: str, **fields: Any) -> FunctionSpec:
    return FunctionSpec(name=name, image_id=IMAGE, **{"module": "m", "qualname": name, **fields})


def test_changed_schedules_and_endpoints_are_started_and_other_modules_are_imported() -> None:
    night = spec("night", schedule=Schedule(cron="0 2 * * *"))
    same, others = spec("same", web=WEB), [spec("a"), spec("b", module="n"), spec("c", module="n")]
    found = to_prove([night, same, spec("page", web=WEB), *others], [same])
    assert found == {"night": False, "page": False, "b": True}
    assert to_prove(others, []) == {}


async def test_requests_go_to_the_old_version_until_the_tested_container_takes_over(
    one: ClusterOfOne,
) -> None:
    app = VersionedApp(one, web=WEB)
    app.deploy()
    old = one.container(app.night)
    with candidate(app) as [proof]:
        tested = one.launcher.last
        tested.ready()
        assert proof.has_started
        one.call(app.night, b"before", kind="unary")
        app.deploy()
    one.call(app.night, b"after", kind="unary")
    assert (old.payload, tested.sent) == (b"before", [b"after"])


async def test_a_failed_test_leaves_the_old_version_as_it_was(one: ClusterOfOne) -> None:
    app = VersionedApp(one, web=WEB)
    app.deploy()
    old = one.container(app.night)
    with candidate(app) as proofs:
        one.launcher.last.exit(EnterError("no such file"))
        with pytest.raises(ExecutionError, match="so version 1 stays: night: no such file"):
            await wait_for_proofs(one.scheduler, one.clock, proofs, Waits(), "version 1 stays")
    one.advance(30)
    assert one.launcher.live == [old]
    assert not old.is_told_to_end


async def test_a_first_version_that_is_written_after_all_can_still_run(one: ClusterOfOne) -> None:
    app = VersionedApp(one, web=WEB)
    with candidate(app):
        pass
    assert not one.scheduler.has_app(app.id)
    app.deploy()
    assert one.scheduler.has_app(app.id)


@pytest.mark.parametrize(
    ("error", "counts"),
    [
        ("module gpu_code needs module polars, which the image does not have", True),
        ("importing module m raised KeyError", True),
        ("importing module m raised RuntimeError\nNo CUDA GPUs are available", False),
    ],
)
async def test_a_function_with_a_gpu_is_only_imported_and_may_miss_the_gpu(
    one: ClusterOfOne, error: str, counts: bool
) -> None:
    with candidate(VersionedApp(one, gpu=["ANY:1"])) as [proof]:
        assert one.launcher.last.function.spec.env == {IMPORT_ONLY: "1"}
        one.launcher.last.exit(EnterError(error))
        assert not proof.is_pending
        assert (proof.failure is not None) == counts


async def test_the_import_is_tested_when_the_old_version_holds_the_only_place() -> None:
    one = ClusterOfOne(capacity=AMPLE._replace(memory_mib=1_000))
    app = VersionedApp(one, web=WEB, memory_mib=800)
    app.deploy()
    one.call(app.night, b"long request", kind="unary")
    old = app.running(b"long request")
    with candidate(app) as [proof]:
        one.advance(6)
        proof.advance()
        one.launcher.last.ready()
        assert proof.has_started
        assert proof.is_import_only
        old.answer()
        one.call(app.night, b"next request", kind="unary")
        assert app.running(b"next request").function.version == 1


async def test_a_full_lab_ends_the_wait_with_its_reason() -> None:
    one = ClusterOfOne(containers_max=1)
    one.call(one.function(), b"runs for long")
    one.launcher.last.ready()
    with candidate(VersionedApp(one, web=WEB)) as proofs:
        waits = Waits(total_s=-1)
        with pytest.raises(ResourceExhaustedError, match=r"got no place .* so nothing runs: \w"):
            await wait_for_proofs(one.scheduler, one.clock, proofs, waits, "nothing runs")
    assert not one.allocator.queue
