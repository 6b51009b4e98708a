"""Web endpoints through everything real: the port, the scheduler, containers without a web server."""

import asyncio
import errno
import json
import os
import socket
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import aiohttp
import pytest
import sites

import hostd
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir

pytestmark = pytest.mark.main_path

DEADLINE_S = 60


@pytest.fixture(scope="module")
def daemon():
    """One that serves web endpoints, and soon gives up waiting for a silent one."""
    settings = {"web.listen": f"127.0.0.1:{free_port()}", "web.redirect_after_s": 3}
    running = DaemonProcess(shared_data_dir(), **settings)
    with pytest.MonkeyPatch.context() as patch, running as process:
        patch.setenv("HOSTD_SOCKET", str(process.socket))
        yield process


@pytest.fixture(scope="module")
def urls(daemon):
    with sites.app.run():
        functions = sites.app.registered_functions
        yield {name: f.get_web_url() for name, f in functions.items() if "web" in f.fields}


def fetch(url, data=None, **options):
    """Status, headers and body."""
    request = urllib.request.Request(url, data, **options)
    try:
        with urllib.request.urlopen(request, timeout=DEADLINE_S) as answer:
            return answer.status, answer.headers, answer.read()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.headers, error.read()


def test_an_asgi_app_answers_with_its_lifespan_begun(urls):
    assert fetch(urls["asgi"] + "some%20path?a=1")[2] == b"GET /some path?a=1 True"


def test_bodies_stream_both_ways(urls):
    async def echo():
        async def pieces():
            for number in range(50):
                yield b"%02d" % number * 10_000

        url = urls["asgi"] + "echo"
        async with aiohttp.ClientSession() as client, client.post(url, data=pieces()) as answer:
            assert answer.status == 201
            assert answer.headers.getall("x-a") == ["1", "2"]
            return await answer.read()

    assert asyncio.run(echo()) == b"".join(b"%02d" % number * 10_000 for number in range(50))


def test_a_failing_app_is_status_500_and_its_traceback_is_in_the_log(urls, daemon):
    assert fetch(urls["asgi"] + "fails")[::2] == (500, b"Internal Server Error")
    assert fetch(urls["wsgi"] + "fails")[::2] == (500, b"Internal Server Error")
    call = daemon.hostctl("calls", "list", "-o", "id", "--limit", "1").stdout.strip()
    assert daemon.client().request("GET", f"/api/v1/calls/{call}")["is_request"]
    assert "ValueError" in daemon.hostctl("explain", call).stdout


def test_a_container_that_dies_is_status_502(urls):
    assert fetch(urls["asgi"] + "dies")[0] == 502


def test_a_wsgi_app_answers_at_its_own_label(urls):
    assert "/web/old-school-dev/" in urls["wsgi"]
    assert fetch(urls["wsgi"] + "a/b", b"12345", method="PUT")[2] == b"PUT /a/b 5"


def test_a_server_of_the_users_own_answers_without_a_network(urls):
    status, headers, body = fetch(urls["own"] + "passwd")
    assert (status, body[:5]) == (200, b"root:")
    assert int(headers["Content-Length"]) == len(body)


def test_a_server_that_does_not_start_is_explained_in_the_log(urls, daemon):
    assert fetch(urls["silent"])[0] == 500
    call = daemon.hostctl("calls", "list", "-o", "id", "--limit", "1").stdout.strip()
    assert "nothing listens on port 9000" in daemon.hostctl("explain", call).stdout


def test_guarded_endpoints_want_a_token_and_do_not_pass_it_on(urls, daemon):
    assert fetch(urls["guarded"])[0] == 401
    assert fetch(urls["guarded"], headers={"Hostd-Token": "wrong"})[0] == 401
    token = (daemon.data_dir / "api-token").read_text().strip()
    assert fetch(urls["guarded"], headers={"Hostd-Token": token})[0] == 200


@pytest.mark.parametrize("name", ["guarded", "asgi"])
def test_an_app_sees_its_own_bearer_tokens_and_none_of_the_cluster(urls, daemon, name):
    ask = daemon.client().request
    ask("POST", "/api/v1/users", {"name": "web", "role": "operator"})
    of_user = ask("POST", "/api/v1/tokens", {"user": "web"})["token"]
    of_host = (daemon.data_dir / "api-token").read_text().strip()
    proxy = ask("POST", "/api/v1/proxy-tokens", {})
    url = urls[name] + "headers"
    for token in (of_user, of_host, f"{proxy['id']}.{proxy['secret']}"):
        status, _, seen = fetch(url, headers={"Authorization": f"Bearer {token}"})
        assert (status, token.encode() in seen) == (200, False)
    seen = fetch(url, headers={**headers_of(proxy), "Authorization": "Bearer its-own"})[2]
    assert (b"Bearer its-own" in seen, proxy["secret"].encode() in seen) == (True, False)
    ask("DELETE", "/api/v1/users/web")
    ask("DELETE", f"/api/v1/proxy-tokens/{proxy['id']}")


def headers_of(token):
    return {"Modal-Key": token["id"], "Modal-Secret": token["secret"]}


def test_a_proxy_token_opens_its_environments_until_it_is_revoked(urls, daemon):
    def status(token):
        return fetch(urls["guarded"], headers=headers_of(token))[0]

    ask = daemon.client().request
    ask("POST", "/api/v1/environments", {"name": "far"})
    other = ask("POST", "/api/v1/proxy-tokens", {"environments": ["far"]})
    made = daemon.hostctl("endpoint", "token", "create", "-e", "far", "-e", "main", "-o", "json")
    token = json.loads(made.stdout)
    assert (status(token), status(other)) == (200, 401)
    assert [status({**token, "secret": s}) for s in (other["secret"], "", "ws-\xff")] == [401] * 3
    ask("DELETE", "/api/v1/environments/far")
    assert daemon.hostctl("endpoint", "token", "list").stdout.split()[5:7] == [token["id"], "main"]
    assert daemon.hostctl("endpoint", "token", "revoke", token["id"]).returncode == 0
    assert status(token) == 401


def test_a_request_beyond_the_rate_limit_is_status_429(urls):
    assert fetch(urls["rare"])[0] == 200
    status, headers, _ = fetch(urls["rare"])
    assert (status, "Retry-After" in headers) == (429, True)


def test_websockets(urls):
    async def converse():
        async with aiohttp.ClientSession() as session:
            async with session.ws_connect(urls["asgi"], protocols=["chat"]) as ws:
                assert ws.protocol == "chat"
                await ws.send_str("hello")
                assert await ws.receive_str() == "HELLO"
                await ws.send_bytes(bytes(range(256)) * 1_000)
                assert await ws.receive_bytes() == (bytes(range(256)) * 1_000)[::-1]
                await ws.send_str("bye")
                assert (await ws.receive()).type is aiohttp.WSMsgType.CLOSE
                assert ws.close_code == 4000
            with pytest.raises(aiohttp.WSServerHandshakeError) as refused:
                await session.ws_connect(urls["asgi"] + "closed")
            assert refused.value.status == 403

    asyncio.run(converse())


def test_a_slow_response_is_fetched_from_another_address(urls):
    # urllib follows the redirects, as browsers do.
    assert fetch(urls["asgi"] + "slow?7")[::2] == (200, b"at last")


def test_a_client_that_leaves_cancels_its_request(urls, daemon):
    with pytest.raises(OSError, match="timed out"):
        urllib.request.urlopen(urls["asgi"] + "wait", timeout=2)  # Before the redirect.
    deadline = time.monotonic() + DEADLINE_S
    while "client left" not in daemon.hostctl("logs", sites.app.app_id).stdout:
        assert time.monotonic() < deadline
        time.sleep(0.1)


def test_an_app_that_never_answers_is_status_504(urls):
    assert fetch(urls["never"] + "slow?600")[0] == 504


def test_methods_of_a_class_answer_with_what_enter_made(urls):
    assert fetch(sites.Model().web.get_web_url())[2] == b"loaded"
    assert sites.Model().say.remote() == "loaded"


def test_unknown_places_are_404(urls, daemon):
    root = urls["asgi"].partition("/web/")[0]
    assert (
        fetch(root)[0] == fetch(root + "/web/none/")[0] == fetch(root + "/api/v1/status")[0] == 404
    )


def test_hostctl_lists_endpoints(urls, daemon):
    listed = daemon.hostctl("endpoint", "list").stdout
    assert all(url in listed for url in urls.values())
    assert urls["wsgi"] in daemon.hostctl("endpoint", "show", "old-school-dev").stdout


MEETING = """
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
import hostd

app = hostd.App("meeting")
three = threading.Barrier(3, timeout=50)

class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 + three.wait())
        self.end_headers()

@app.server(name="room", port=8123)
class Room:
    @hostd.enter()
    def start(self):
        server = ThreadingHTTPServer(("0.0.0.0", 8123), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
"""


def test_a_server_is_guarded_and_answers_side_by_side_in_one_container(daemon, program):
    done = daemon.hostctl("deploy", str(program(MEETING)))
    assert done.returncode == 0, done.stderr
    server = hostd.Server.from_name("meeting", "room")
    server.update_autoscaler(max_containers=1)
    url = server.get_url() + "/"
    assert fetch(url)[0] == 401
    headers = {"Hostd-Token": (daemon.data_dir / "api-token").read_text().strip()}
    with ThreadPoolExecutor(3) as pool:
        assert set(pool.map(lambda _: fetch(url, headers=headers)[0], range(3))) == {200, 201, 202}
    assert daemon.hostctl("stop", "meeting").returncode == 0


LACKING = """
import hostd

app = hostd.App("lacking")

@app.function()
@hostd.fastapi_endpoint(requires_proxy_auth=False)
def hello():
    return "hi"
"""


def test_deploy_tells_the_address_and_explain_why_it_does_not_answer(daemon, tmp_path):
    path = tmp_path / "lacking.py"
    path.write_text(LACKING)
    refused = daemon.hostctl("deploy", str(path))
    assert (refused.returncode, "needs FastAPI" in refused.stderr) == (10, True)
    done = daemon.hostctl("deploy", "--wait", "0", str(path))
    name, url = done.stdout.splitlines()[-1].split()
    assert (done.returncode, name) == (0, "hello")
    status, _, body = fetch(url)
    assert (status, b"hostctl explain" in body) == (500, True)
    assert "needs FastAPI" in daemon.hostctl("explain", "lacking.hello").stdout
    assert daemon.hostctl("stop", "lacking").returncode == 0


def test_no_other_copy_of_an_app_takes_the_address_of_the_deployed_one(urls, daemon):
    ask = daemon.client().request
    image = ask("GET", f"/api/v1/apps/{sites.app.app_id}")["functions"][0]["image_id"]
    spec = {"name": "f", "image_id": image, "module": "m", "qualname": "f", "web": {"kind": "asgi"}}
    app = {"name": "twin", "functions": [spec]}
    ask("POST", "/api/v1/environments", {"name": "dev"})
    untested = {**app, "wait_s": 0}  # Its module does not exist.
    deployed = ask("POST", "/api/v1/deployments", untested)["app"]["id"]
    elsewhere = ask("POST", "/api/v1/deployments", {**untested, "environment": "dev"})["app"]["id"]
    served = ask("POST", "/api/v1/apps", app)["id"]
    ask("PUT", f"/api/v1/apps/{served}", app)
    found = ask("GET", "/api/v1/endpoints")["items"]
    labels = {each["id"]: each["app_id"] for each in found if each["app"] == "twin"}
    assert labels == {"twin-f": deployed, "twin-f--dev": elsewhere, "twin-f-dev": served}
    for app_id in labels.values():
        ask("POST", f"/api/v1/apps/{app_id}/stop")
    ask("DELETE", "/api/v1/environments/dev")


def test_functions_without_a_web_app_have_no_address(urls):
    with pytest.raises(hostd.exception.InvalidError, match="no web endpoint"):
        sites.plain.get_web_url()


def test_forward_gives_a_port_an_address_while_it_is_wanted(urls):
    values = sites.tunnelled.remote_gen("from inside")
    tunnel = next(values)
    url = tunnel.url
    assert url.startswith("https://")
    with urllib.request.urlopen(url, timeout=60, context=tunnel.ssl_context()) as answer:
        assert answer.read() == b"from inside"
    assert list(values) == []

    def is_closed():
        with socket.socket() as probe:
            return probe.connect_ex((tunnel.host, tunnel.port)) == errno.ECONNREFUSED

    # The host closes the port when it notices that the container has hung up.
    wait_for("the tunnel's port is closed", is_closed)


def test_a_session_stays_with_its_container_while_that_has_room_and_lives(daemon):
    app = hostd.App("sticky")

    @app.function(serialized=True, min_containers=2, max_containers=2)
    @hostd.concurrent(max_inputs=1)
    @hostd.wsgi_app(requires_proxy_auth=False)
    def where():
        def answer(environ, start_response):
            start_response("200 OK", [])
            yield os.environ["HOSTD_CONTAINER_ID"].encode() + b"\n"
            if environ["PATH_INFO"] == "/hold":
                hostd.Queue.from_name("sticky", create_if_missing=True).get()

        return answer

    def ask(headers, *, busy=0):
        wait_for(
            "the last one is done", lambda: where.get_current_stats().num_running_inputs == busy
        )
        return fetch(where.get_web_url(), headers=headers)[2].decode().strip()

    ann, bob = {"Hostd-Session-Id": "ann"}, {"Cookie": "hostd_affinity=bob"}
    release = hostd.Queue.from_name("sticky", create_if_missing=True)
    with app.run():
        request = urllib.request.Request(where.get_web_url() + "hold", headers=ann)
        with urllib.request.urlopen(request, timeout=DEADLINE_S) as held:
            hers, his = held.readline().decode().strip(), ask(bob, busy=1)
            assert ask(ann, busy=1) == his != hers
            release.put(None)
            held.read()
        assert [ask(each) for each in (bob, ann, bob, ann)] == [his, hers, his, hers]
        daemon.client().request("POST", f"/api/v1/containers/{hers}/stop")
        assert ask(ann) == ask(ann) != hers
