"""``hostctl fetch`` and ``model serve`` keep what needs somebody's token from their colleagues."""

import json
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from hostd.sdk.serving.model_app import stored_name
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.fakes.model_hub import ModelHub
from tests.unix_accounts import person


@pytest.fixture(scope="module")
def lab():
    daemon = DaemonProcess(shared_data_dir(), **{"api.listen": f"127.0.0.1:{free_port()}"})
    with daemon, ModelHub() as hub, ExitStack() as stack:
        hub.add("lab/open", {"weights": b"open"})
        hub.add("lab/gated", {"weights": b"gated"}, tokens={"ada"}, is_gated=True)
        hub.add("lab/private", {"weights": b"private"}, tokens={"ada"})
        people = {name: stack.enter_context(person(daemon, name)) for name in ("ada", "bob")}
        yield SimpleNamespace(daemon=daemon, hub=hub, **people)


@pytest.fixture
def fetch(lab, tmp_path):
    def as_ada(model):
        env = {"HF_ENDPOINT": lab.hub.url, "HF_HOME": str(tmp_path), "TMPDIR": str(tmp_path)}
        env |= {"HF_TOKEN": "ada", **lab.ada.env}
        return lab.daemon.hostctl("--json", "fetch", f"hf:{model}", env=env)

    yield as_ada
    for each in lab.daemon.client().request("GET", "/api/v1/objects?kind=volume")["items"]:
        lab.daemon.client().request("DELETE", f"/api/v1/objects/{each['id']}")


def share_new_volume(who, name):
    who.run("volume", "create", name).check_returncode()
    who.run("volume", "share", name).check_returncode()


def may_read(who, fetched):
    assert fetched.returncode == 0, fetched.stderr
    place = json.loads(fetched.stdout)
    return "weights" in who.run("volume", "ls", place["volume"], place["path"]).stdout


@pytest.mark.parametrize("model", ["lab/gated", "lab/private"])
@pytest.mark.parametrize("sharer", [None, "ada", "bob"])
def test_only_the_holder_of_the_token_reads_the_model(lab, fetch, model, sharer):
    if sharer is not None:
        share_new_volume(getattr(lab, sharer), "model-cache")
    fetched = fetch(model)
    assert (may_read(lab.ada, fetched), may_read(lab.bob, fetched)) == (True, False)


def test_an_open_model_goes_into_the_shared_cache_although_there_is_a_token(lab, fetch):
    share_new_volume(lab.ada, "model-cache")
    assert may_read(lab.bob, fetch("lab/open"))


def test_nothing_is_fetched_while_both_caches_are_shared(lab, fetch):
    for name in ("model-cache", "model-cache-ada"):
        share_new_volume(lab.ada, name)
    assert "hostctl volume unshare model-cache-ada" in fetch("lab/gated").stderr


@pytest.mark.usefixtures("fetch")
def test_served_weights_do_not_go_into_a_shared_volume_of_the_expected_name(lab):
    share_new_volume(lab.ada, stored_name("lab/gated", "ada"))
    assert "is shared" in lab.ada.run("model", "serve", "hf:lab/gated").stderr
