"""A deployment whose request is cancelled halfway, or whose files go away meanwhile."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from hostd.clock import SystemClock
from hostd.control.apps.apps import Apps
from hostd.control.apps.custom_domains import CustomDomains
from hostd.control.apps.deployments import Deployments
from hostd.errors import NotFoundError
from hostd.ids import new_id
from hostd.model import DeployRequest, FunctionSpec, SourceFile
from hostd.store import Store
from tests.state_host import with_parts

UPLOAD = "sha256:" + "5" * 64


def version(name, **content):
    spec = FunctionSpec(name=name, image_id="im-" + "a" * 26, module="m", qualname=name, **content)
    return DeployRequest(name="app", functions=[spec])


@pytest.fixture
async def deployments(one, tmp_path):
    """Every function is resolved, and afterwards no host answers that it has an upload."""

    async def define(app_id, request, **_):
        return one.definitions(app_id, {spec.name: new_id("fu") for spec in request.functions})

    async def no_digests(_names):
        return {}

    store = await Store.open(tmp_path / "state.db", clock=SystemClock(), ballast_bytes=0)
    yield with_parts(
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
    await store.close()


@pytest.mark.parametrize("healer", ["the repeated request", "the leader's loop"])
async def test_the_written_version_runs_in_the_end(one, deployments, monkeypatch, healer):
    async def write_then_cancel(*arguments):
        await Store.propose_once(deployments.store, *arguments)
        raise asyncio.CancelledError

    def running():
        app = one.scheduler.app(app_id)
        return app.owner, [each.name for each in app.functions]

    app_id = (await deployments.deploy("1", version("first"), "ada")).app.id
    with monkeypatch.context() as patch, pytest.raises(asyncio.CancelledError):
        patch.setattr(deployments.store, "propose_once", write_then_cancel)
        await deployments.deploy("2", version("second"), "bob")
    assert running() == ("ada", ["first"])
    if healer == "the leader's loop":
        await deployments.restore()
    else:
        again = await deployments.deploy("2", version("second"), "bob")
        assert (again.version, again.is_changed) == (2, True)
    assert running() == ("bob", ["second"])


@pytest.mark.parametrize(
    ("content", "named"),
    [
        ({"source": [SourceFile(path="/root/m.py", digest=UPLOAD)]}, "file /root/m.py"),
        ({"serialized": UPLOAD}, "the serialized function second"),
    ],
)
async def test_the_old_version_runs_on_when_the_last_holder_of_a_file_has_just_gone(
    one, deployments, content, named
):
    app_id = (await deployments.deploy("1", version("first"), "ada")).app.id
    with pytest.raises(NotFoundError, match=f"^no host that answers has {named}$") as refusal:
        await deployments.deploy("2", version("second", **content), "ada")
    assert "deploy again" in refusal.value.hint
    assert [each.name for each in one.scheduler.app(app_id).functions] == ["first"]
    assert (await deployments.store.apps.get(app_id)).version == 1
