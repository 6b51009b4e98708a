"""``enable_memory_snapshot=True``, as its users meet it."""

import io
import urllib.request

import pytest

import hostd
from tests.daemon_process import CACHE, free_port
from tests.integration.e2e.conftest import PROGRAMS
from tests.integration.e2e.test_outliving_end_to_end import until
from tests.ml_libraries import ml_libraries

SETTINGS = {
    "web.listen": f"127.0.0.1:{free_port()}",
    "runtime.host_directories": f"{CACHE / 'kept'}:ro",
}
SLOW = """
import time, hostd
time.sleep(0 if hostd.is_local() else 1)
app = hostd.App("slow")
@app.function(enable_memory_snapshot=%s)
def f(): pass
"""


def put_model(text):
    volume = hostd.Volume.from_name("forking-weights", create_if_missing=True)
    with volume.batch_upload(force=True) as upload:
        upload.put_file(io.BytesIO(text.encode()), "/model")


def set_key(daemon, value, *flags):
    assert daemon.hostctl("secret", "create", "forking", f"KEY={value}", *flags).returncode == 0


@pytest.fixture(scope="module")
def deployed(daemon):
    put_model("first")
    set_key(daemon, "one")
    done = daemon.hostctl("deploy", str(PROGRAMS / "forking.py"))
    assert done.returncode == 0, done.stderr
    assert "ignored" not in done.stderr
    return hostd.Cls.from_name("forking", "Model")


@pytest.mark.long
def test_hooks_volumes_secrets_and_the_api(daemon, deployed):
    first, second = deployed().predict.remote(), deployed().predict.remote()
    assert first["has"] == second["has"] == ("small", "first", "one", "of the template")
    assert first["loaded_in"] == second["loaded_in"], daemon.hostctl("logs", "forking").stdout
    assert first["id"] != second["id"]
    notes = hostd.Dict.from_name("forking-notes")
    assert notes["loaded"] == first["loaded_in"]
    until(lambda: notes.get(second["id"]) == "left", "the exit hook does not run")
    assert b"".join(hostd.Volume.from_name("forking-weights").read_file(second["id"])) == b"result"
    assert daemon.hostctl("logs", "forking").stdout.count("snap hook ran") == 1

    put_model("second")
    assert deployed().predict.remote()["has"][1] == "second"
    set_key(daemon, "two", "--update")
    assert deployed().predict.remote()["has"][2] == "two"
    other = deployed.with_options(env={"A": "b"})(name="large").predict.remote()
    assert other["has"][0] == "large"
    assert not other["id"].endswith(other["loaded_in"])
    url = f"http://{SETTINGS['web.listen']}/web/forking-web/"
    with urllib.request.urlopen(url, timeout=60) as answer:
        assert answer.read() == b"copy"
    assert daemon.hostctl("app", "stop", "forking").returncode == 0
    deleted = daemon.hostctl("volume", "delete", "forking-weights", "--yes")
    assert deleted.returncode == 0, deleted.stderr


@pytest.mark.long
def test_explain_suggests_it_when_imports_took_most_of_the_time(daemon, program):
    def explained(is_on):
        assert daemon.hostctl("run", f"{program(SLOW % is_on)}::f").returncode == 0
        newest = daemon.client().request("GET", "/api/v1/calls")["items"][0]
        return daemon.hostctl("explain", newest["id"]).stdout

    assert "enable_memory_snapshot=True: loading took" in explained(False)
    assert "the next containers there do not" in explained(True)


@pytest.mark.long
@pytest.mark.timeout(2_400)
def test_models_that_were_used_before_the_fork(daemon):
    env = {"ML_DIRECTORY": str(ml_libraries())}
    done = daemon.hostctl("deploy", str(PROGRAMS / "forking_models.py"), env=env)
    assert done.returncode == 0, done.stderr
    models = hostd.Cls.from_name("forking-models", "Models")
    results, drawn, are_copies = zip(*(models().run.remote() for _ in range(3)), strict=True)
    assert all(are_copies), daemon.hostctl("logs", "forking-models").stdout
    plain = {"PYTHONPATH": "/ml/lib", "HF_HUB_OFFLINE": "1", "HOSTD_MEMORY_SNAPSHOT": "0"}
    expected, _, is_copy = models.with_options(env=plain)().run.remote()
    assert not is_copy
    assert results == (expected,) * 3
    assert [len(set(numbers)) for numbers in zip(*drawn, strict=True)] == [3] * 4
