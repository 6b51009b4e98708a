"""Failures of unattended work are seen: in logs, explanations, status, and by their owner."""

import json
import threading
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import free_port

pytestmark = pytest.mark.takes_turns

SETTINGS = {"web.listen": f"127.0.0.1:{free_port()}", "api.callback_networks": "127.0.0.2"}
SHAKY = """
import os, time, hostd
app = hostd.App("shaky")
def deep_helper(): return 1 / 0
@app.function()
@hostd.wsgi_app(requires_proxy_auth=False)
def site(): return lambda environ, start_response: deep_helper()
@app.function(schedule=hostd.Cron("0 3 1 1 *"))
def nightly():
    if not os.environ.get("MENDED"): import sklearn
@app.function(timeout=1)
def stuck(): time.sleep(100)
@app.function()
def crash(): os._exit(7)
@app.cls(min_containers=1)
class Model:
    @hostd.enter()
    def load(self):
        if not os.environ.get("MENDED"): raise RuntimeError("weights not found")
    @hostd.method()
    def go(self): return 1
@app.cls()
class Lazy:
    @hostd.enter()
    def load(self): raise RuntimeError("no tokenizer")
    @hostd.method()
    def go(self): return 1
"""
MISTAKES = """
import hostd
app = hostd.App("mistakes")
@app.function()
def package(): import yaml
@app.function()
def data(): open("data.csv")
"""


@pytest.fixture(scope="module")
def told(daemon):
    """What the owner's webhook gets."""
    bodies = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            bodies.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(204)
            self.end_headers()

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.2", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        daemon.hostctl("notify", "set", f"http://127.0.0.2:{server.server_port}/", check=True)
        yield bodies
        server.shutdown()


@pytest.fixture(scope="module")
def shaky(daemon, told, tmp_path_factory):
    path = tmp_path_factory.mktemp("shaky") / "shaky.py"
    path.write_text(SHAKY)
    daemon.hostctl("deploy", str(path), check=True)
    return path


def get(daemon, path):
    return daemon.client().request("GET", f"/api/v1/{path}")


def ended_call(daemon, function):
    def find():
        return get(daemon, f"calls?function={function}&state=failed")["items"]

    return get(daemon, f"calls/{wait_for(f'{function} has failed', find)[0]['id']}")


def log_of(daemon, ref):
    return daemon.hostctl("logs", ref, check=True).stdout


def test_an_endpoints_traceback_is_in_the_log_and_in_its_call(daemon, shaky):
    [endpoint] = get(daemon, "endpoints")["items"]
    with pytest.raises(urllib.error.HTTPError, match="500") as raised:
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(endpoint["url"])
    raised.value.close()
    call = ended_call(daemon, "site")
    assert "line 4, in deep_helper" in call["error"]["traceback"]
    assert "line 4, in deep_helper" in log_of(daemon, call["id"])
    assert "ZeroDivisionError" in log_of(daemon, "shaky")
    assert "traceback" not in get(daemon, "calls?function=site")["items"][0]["error"]


@pytest.mark.parametrize(
    ("function", "phase", "said"),
    [("stuck", "run", "timeout=1"), ("crash", "run", "7"), ("Lazy.go", "enter", "tokenizer")],
)
def test_a_call_without_an_answer_has_a_waterfall_and_a_log(daemon, shaky, function, phase, said):
    daemon.hostctl("call", f"shaky.{function}")
    call = ended_call(daemon, function)
    assert call["phases_us"][phase] > 0
    assert said in log_of(daemon, call["container_id"])
    words = {"run": "running your code", "enter": "running enter hooks"}[phase]
    assert words in daemon.hostctl("explain", call["id"]).stdout


def test_a_crash_loop_and_a_failing_schedule_are_shown_told_once_and_mended(daemon, shaky, told):
    daemon.hostctl("schedule", "run", "shaky.nightly", check=True)
    wait_for("both are told", lambda: {"shaky.Model", "shaky.nightly"} <= {e["name"] for e in told})
    for command in (["status"], ["explain", "shaky"]):
        shown = daemon.hostctl(*command, check=True).stdout
        assert (
            "in a row crashed: Model.load(), an enter hook, raised RuntimeError: weights" in shown
        )
        assert "its scheduled call failed: ModuleNotFoundError: No module named 'sklearn'" in shown
    assert ".pip_install('scikit-learn')" in log_of(daemon, "shaky")
    assert "failed" in daemon.hostctl("schedule", "history", "shaky.nightly").stdout
    assert "failing" in daemon.hostctl("schedule", "list").stdout

    shaky.write_text(
        SHAKY.replace("def deep_helper", "os.environ['MENDED'] = '1'\ndef deep_helper")
    )
    daemon.hostctl("deploy", str(shaky), check=True)
    daemon.hostctl("schedule", "run", "shaky.nightly", check=True)
    wait_for("all is well", lambda: not get(daemon, "problems")["items"])
    assert "no crash loop" in daemon.hostctl("status").stdout
    for name in ("shaky.Model", "shaky.nightly"):
        wait_for("its recovery", lambda name=name: [e["name"] for e in told].count(name) > 1)
        assert [e["event"] for e in told if e["name"] == name] == ["failed", "recovered"]


def test_common_mistakes_get_a_hint(daemon, program, tmp_path):
    path = program(MISTAKES)
    (tmp_path / "data.csv").touch()

    def said(target):
        return daemon.hostctl("run", target, cwd=tmp_path).stderr

    assert ".pip_install('PyYAML')" in said(f"{path}::package")
    assert ".add_local_file('data.csv', '/root/data.csv')" in said(f"{path}::data")
    assert "this machine lacks cv2: pip install opencv" in said(str(program("import cv2\n")))


@pytest.fixture(scope="module")
def before_restart(daemon, shaky):
    """What a failed build said, and the time of the first sample of the charts."""
    image = "hostd.Image.debian_slim().run_commands('echo no compiler; exit 3')"
    for name, options in (("unbuilt", f"image={image}"), ("brief", "")):
        text = f"import hostd\napp = hostd.App({name!r})\n@app.function({options})\ndef f(): ..."
        shaky.with_name(f"{name}.py").write_text(text)
    shaky.with_name("train.py").touch()
    failed = daemon.hostctl("run", "unbuilt.py", cwd=shaky.parent).stderr
    daemon.hostctl("run", "brief.py", cwd=shaky.parent, check=True)
    daemon.hostctl("submit", "--wait", "train.py", "--lr", "3", cwd=shaky.parent, check=True)
    first_us = get(daemon, "metrics?span=15m")["at_us"][0]
    daemon.stop()
    daemon.start()
    return failed, first_us


def test_builds_apps_charts_and_events_are_known_after_a_restart(daemon, before_restart):
    failed, first_us = before_restart
    build = get(daemon, "builds")["items"][0]
    assert build["id"] in failed
    assert build["id"] in daemon.hostctl("image", "builds").stdout
    explained = daemon.hostctl("explain", build["id"][:20]).stdout
    assert f"{build['id']} failed after" in explained
    assert "output  no compiler" in explained
    [brief] = [each for each in get(daemon, "apps")["items"] if each["name"] == "brief"]
    assert get(daemon, f"apps/{brief['id']}")["state"] == "stopped"
    assert [each["app"] for each in get(daemon, f"calls?app={brief['id']}")["items"]] == ["brief"]
    assert get(daemon, "metrics")["at_us"][0] == first_us
    texts = [each["text"] for each in get(daemon, "events")["items"]]
    assert texts.count("submitted train.py --lr 3") == 1
    assert {"deployed app shaky", "ran app brief"} <= {each.partition(":")[0] for each in texts}
