"""A deployment whose request is cancelled between its write and the scheduler."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from hostd.clock import SystemClock
from hostd.control.apps.apps import Apps
from hostd.control.apps.custom_domains import CustomDomains
from hostd.control.apps.deployments import Deployments
from hostd.ids import new_id
from hostd.model import DeployRequest, FunctionSpec
from hostd.store import Store
from tests.state_host import with_parts


@pytest.mark.parametrize("healer", ["the repeated request", "the leader's loop"])
async def test_the_written_version_runs_in_the_end(one, tmp_path, monkeypatch, healer):
    async def define(app_id, request, **_):
        return one.definitions(app_id, {spec.name: new_id("fu") for spec in request.functions})

    def version(name):
        spec = FunctionSpec(name=name, image_id="im-" + "a" * 26, module="m", qualname=name)
        return DeployRequest(name="app", functions=[spec])

    async def write_then_cancel(*arguments):
        await Store.propose_once(store, *arguments)
        raise asyncio.CancelledError

    def running():
        app = one.scheduler.app(app_id)
        return app.owner, [each.name for each in app.functions]

    store = await Store.open(tmp_path / "state.db", clock=SystemClock(), ballast_bytes=0)

    async def no_digests(_names):
        return {}

    deployments = with_parts(
        Deployments,
        store=store,
        clock=SystemClock(),
        dispatcher=one.scheduler,
        registration=SimpleNamespace(define_functions=define),
        uploads=SimpleNamespace(digests_of=no_digests),
        apps=with_parts(Apps, store=store, dispatcher=one.scheduler),
        custom_domains=with_parts(CustomDomains),
        schedules=SimpleNamespace(look=bool),
    )
    try:
        app_id = (await deployments.deploy("1", version("first"), "ada")).app.id
        with monkeypatch.context() as patch, pytest.raises(asyncio.CancelledError):
            patch.setattr(store, "propose_once", write_then_cancel)
            await deployments.deploy("2", version("second"), "bob")
        assert running() == ("ada", ["first"])
        if healer == "the leader's loop":
            await deployments.restore()
        else:
            again = await deployments.deploy("2", version("second"), "bob")
            assert (again.version, again.is_changed) == (2, True)
        assert running() == ("bob", ["second"])
    finally:
        await store.close()
