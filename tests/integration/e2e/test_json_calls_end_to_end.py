"""Deployed functions for the world outside of Python, and what their calls leave."""

import hmac
import json
import os
import urllib.request
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler
from socketserver import TCPServer

import cbor2
import pytest
import typed

import hostd
from hostd.errors import InvalidError, NotFoundError
from hostd.sdk.client import Client
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir

pytestmark = pytest.mark.takes_turns

STAY = {"first": "2030-01-31"}


@pytest.fixture(scope="module")
def host():
    settings = {"api.listen": f"127.0.0.1:{free_port()}", "api.callback_networks": "127.0.0.2"}
    with (
        DaemonProcess(shared_data_dir(), **settings) as process,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv("HOSTD_SOCKET", str(process.socket))
        process.hostctl("secret", "create", "typed-hook", "HOSTD_CALLBACK_KEY=key")
        typed.app.deploy()
        yield process
        process.client().request("POST", f"/api/v1/apps/{typed.app.app_id}/stop")
        process.hostctl("secret", "delete", "typed-hook", "-y")
        Client.shared().close()


def call(host, name, *args, **body):
    path = f"/api/v1/call/main/typed/{name}"
    return host.client().request("POST", path, {"args": args, **body})


def get(host, path):
    return host.client().request("GET", f"/api/v1/{path}")


def test_functions_batches_and_methods_take_and_give_json(host):
    moved = call(host, "postpone", STAY, kwargs={"days": 2})
    assert (moved["state"], moved["result"]) == ("succeeded", {"first": "2030-02-02", "nights": 1})
    assert call(host, "years", "2031-05-06")["result"] == 2031
    assert call(host, "Scale.apply", 7, parameters={"factor": 3})["result"] == 21


def test_spawned_json_call_is_read_later_and_made_once_for_a_key(host):
    first = call(host, "years", "2031-05-06", wait_s=0, key="once")["id"]
    assert call(host, "years", "1999-01-01", wait_s=0, key="once")["id"] == first
    assert get(host, f"calls/{first}/result?wait_s=55")["result"] == 2031
    assert hostd.FunctionCall.from_id(first).get() == 2031


def in_cbor(host, path, body=None):
    token = (host.data_dir / "api-token").read_text().strip()
    headers = {
        "Authorization": f"Bearer {token}",
        "Content-Type" if body else "Accept": "application/cbor",
    }
    url = f"http://{host.settings['api.listen']}/api/v1/{path}"
    request = urllib.request.Request(url, body and cbor2.dumps(body), headers)
    with urllib.request.urlopen(request, timeout=60) as answer:
        assert answer.headers["Content-Type"] == "application/cbor"
        return cbor2.load(answer)


def test_cbor_carries_bytes_as_the_version_said_that_was_called(host):
    def deploy(function):
        app = hostd.App("changing")
        app.function(serialized=True, name="f")(function)
        app.deploy()

    def backwards(data: bytes) -> bytes:
        return data[::-1]

    def length(data: bytes) -> int:
        return len(data)

    deploy(backwards)
    first = in_cbor(host, "call/main/changing/f", {"args": [b"\0\xff"]})
    assert (first["result"], first["mismatch"]) == (b"\xff\0", None)
    deploy(length)
    assert in_cbor(host, f"calls/{first['id']}/result") == first
    assert host.hostctl("app", "stop", "changing").returncode == 0
    assert in_cbor(host, f"calls/{first['id']}/result") == first


def test_result_that_contradicts_its_hint_is_kept_and_marked(host):
    assert call(host, "halves", "AAE=")["mismatch"] is None
    done = host.hostctl("call", "typed.halves", '[""]')
    assert (done.returncode, done.stdout) == (0, '["", null]\n')
    assert "result[1] is null, expected string" in done.stderr


def test_failures_of_json_calls_are_typed(host):
    with pytest.raises(InvalidError, match=r'stay\.nights is "2", expected integer'):
        call(host, "postpone", {**STAY, "nights": "2"})
    with pytest.raises(NotFoundError, match="has no function Scale"):
        call(host, "Scale")
    raised = call(host, "postpone", STAY, -1)
    assert (raised["state"], raised["error"]["detail"]) == ("failed", "ValueError: no way back")
    assert call(host, "postpone", STAY, 0)["error"]["code"] == "not_serializable"
    assert call(host, "postpone", {"first": "soon"})["error"]["code"] == "not_deserializable"


def test_hostctl_call_prints_results_in_order_and_then_the_traceback(host):
    lines = '{"stay": {"first": "2030-01-01"}}\n[{"first": "2030-01-01"}, -1]\n'
    done = host.hostctl("call", "typed.postpone", "--map", "-", input=lines)
    assert (done.returncode, done.stdout) == (10, '{"first": "2030-01-02", "nights": 1}\n')
    assert 'raise ValueError("no way back")' in done.stderr
    done = host.hostctl("call", "typed.Scale.apply", "5", "--parameters", '{"factor": 3}')
    assert done.stdout == "15\n"


def test_graph_has_nested_calls_of_every_kind(host):
    [root] = hostd.Function.from_name("typed", "plan").remote(1)
    [inner] = root["children"]
    assert (root["state"], inner["function"], inner["parent"]) == (
        "open",
        "plan",
        f"{root['id']}:0",
    )
    assert [each["inputs_done"] for each in inner["children"]] == [2, 1]
    assert get(host, f"calls/{inner['children'][1]['id']}")["parent"] == inner["id"]
    assert "\n    years  fc-" in host.hostctl("calls", "graph", root["id"]).stdout


def test_logs_of_a_function_leave_out_the_others_of_its_app(host):
    call(host, "postpone", STAY, 9)
    call(host, "plan", 0)
    lines = [each.text for each in hostd.Function.from_name("typed", "postpone").logs.fetch()]
    assert ("by 9 days" in lines, "plan 0" in lines) == (True, False)


async def test_blocking_methods_have_twins_and_warn_in_a_loop(host):
    assert not (await typed.app.deploy.aio()).deployment["is_changed"]
    scale = hostd.Cls.from_name("typed", "Scale")(factor=3)
    await scale.update_autoscaler.aio(max_containers=1)
    spawned = await scale.apply.spawn.once.aio("twin", 2)
    assert [each async for each in spawned.iter.aio()] == [6]
    assert (await scale.apply.get_current_stats.aio()).backlog == 0
    with pytest.warns(UserWarning, match=r"use App\.lookup\.aio\(\)") as warned:
        app = hostd.App.lookup("typed")
    assert __file__ in [each.filename for each in warned]
    assert (await hostd.App.lookup.aio("typed")).app_id == app.app_id


def test_tags_of_a_deployed_app_are_replaced(host):
    app = hostd.App.lookup("typed")
    assert app.get_tags() == {"team": "vision"}
    app.set_tags({"cost": "7"})
    assert typed.app.get_tags() == {"cost": "7"}


def test_ephemeral_app_inherits_tags_and_records_why_it_ended(host):
    app = hostd.App("tagged", tags={"a": "own"}).include(hostd.App(tags={"a": "1", "b": "2"}))
    app.include(hostd.App(tags={"c": "3"}), inherit_tags=False)
    with suppress(KeyError), app.run():
        path = f"apps/{app.app_id}"
        assert app.get_tags() == {"a": "own", "b": "2"}
        raise KeyError
    assert get(host, path)["reason"] == "its client ended with KeyError"


def files_of(call_id):
    found = hostd.FunctionCall.from_id(call_id).artifacts()
    return {each.path: b"".join(each.read()) for each in found}


def test_output_files_go_to_their_own_call_also_when_it_fails(host):
    found = [files_of(call(host, "postpone", STAY, days)["id"]) for days in (2, 1, -1)]
    assert found == [{"notes/by 2.txt": b"2"}, {}, {"notes/by -1.txt": b"-1"}]
    assert files_of(call(host, "years", "2031-05-06")["id"]) == {"batch": b"any"}


@pytest.mark.parametrize("method", ["apply", "apply_later"])
def test_concurrent_inputs_keep_their_files_apart(host, method):
    spawned = getattr(hostd.Cls.from_name("typed", "Scale")(factor=3), method).spawn_map([5, 6])
    assert list(spawned.iter()) == [15, 18]
    assert files_of(spawned.object_id) == {"0/value": b"5", "1/value": b"6"}


@pytest.mark.parametrize("user", ["root", "1000"])
def test_function_without_source_has_its_output_directory(host, user):
    app = hostd.App(image=hostd.Image.debian_slim("3.15").dockerfile_commands(f"USER {user}"))

    @app.function(serialized=True, include_source=False, name="write")
    def write():
        return os.system("printf x > $HOSTD_OUTPUT/x; mkfifo $HOSTD_OUTPUT/pipe")

    with app.run():
        spawned = write.spawn()
        assert (spawned.get(), files_of(spawned.object_id)) == (0, {"x": b"x"})


def test_hostctl_lists_downloads_and_links_artifacts(host):
    made, name = call(host, "postpone", STAY, 2)["id"], "notes/by 2.txt"
    assert name in host.hostctl("calls", "artifacts", made).stdout
    assert host.hostctl("calls", "get", made, name, "-").stdout == "2"
    url, api, rest = host.hostctl("calls", "link", made, name, "-o", "id").stdout.partition("/api")
    with closing(Client(url=url)) as anybody:
        assert anybody.read(api + rest.strip()) == b"2"


def test_webhook_needs_a_key_and_goes_to_no_private_address(host):
    with pytest.raises(InvalidError, match="HOSTD_CALLBACK_KEY"):
        call(host, "years", "2031-05-06", callback_url="http://127.0.0.2/")
    path = f"calls/{hostd.Cls.from_name('typed', 'Scale')(factor=3).apply.spawn(1).object_id}"
    failure = wait_for("an attempt", lambda: get(host, path)["callback"]["failure"])
    assert "api.callback_networks" in failure


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.got = self.headers, self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response_only(self.server.status)
        self.send_header("Location", "/elsewhere")
        self.end_headers()


@pytest.fixture(scope="module")
def redelivered(host):
    """A call, and its webhook: refused before the daemon was killed, and taken afterwards."""
    with TCPServer(("127.0.0.2", 0), Receiver) as server:
        server.timeout, server.status = 60, 307
        made = call(
            host, "postpone", STAY, callback_url=f"http://127.0.0.2:{server.server_address[1]}/"
        )

        def callback():
            return get(host, f"calls/{made['id']}")["callback"]

        server.handle_request()
        assert wait_for("an attempt", lambda: callback()["failure"]) == "the receiver answered 307"
        host.kill9()
        host.start()
        server.timeout, server.status = 0.05, 204
        wait_for("delivery", lambda: server.handle_request() or callback()["state"] == "delivered")
    return made, *server.got


def test_signed_webhook_is_tried_again_after_kill_9(redelivered):
    made, headers, body = redelivered
    signed = hmac.digest(b"key", f"{headers['Hostd-Timestamp']}.".encode() + body, "sha256")
    assert (json.loads(body), headers["Hostd-Signature"]) == (made, f"sha256={signed.hex()}")
