"""Deployed web endpoints at host names, in a daemon of their own."""

import urllib.error
import urllib.request

import pytest

from tests.daemon_process import DaemonProcess, free_port, shared_data_dir

pytestmark = pytest.mark.takes_turns

GREETER = """
import hostd
app = hostd.App("greeter")

@app.function()
@hostd.asgi_app(label="greeter", requires_proxy_auth=False)
def site():
    async def answer(scope, receive, send):
        if scope["type"] == "http":
            await send({"type": "http.response.start", "status": 200, "headers": []})
            await send({"type": "http.response.body", "body": b"first " + scope["path"].encode()})
    return answer
"""


def test_a_deployed_endpoint_has_a_host_name_and_survives_versions_and_restarts(tmp_path):
    port = free_port()
    settings = {"web.listen": f"127.0.0.1:{port}", "web.domain": "lab.test"}
    program = tmp_path / "greeter.py"

    def ask(path, name="greeter.lab.test"):
        url = f"http://127.0.0.1:{port}{path}"
        request = urllib.request.Request(url, headers={"Host": f"{name}:{port}"})
        try:
            with urllib.request.urlopen(request, timeout=60) as answer:
                return answer.status, answer.read()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read()

    with DaemonProcess(shared_data_dir(), **settings) as daemon:
        program.write_text(GREETER)
        done = daemon.hostctl("deploy", str(program))
        assert f"http://greeter.lab.test:{port}/" in done.stdout, done.stderr
        assert ask("/a/b?c=d") == (200, b"first /a/b")
        assert ask("/web/greeter/x", "127.0.0.1")[1] == b"first /web/greeter/x"
        assert ask("/", "nobody.lab.test")[0] == 404
        program.write_text(GREETER.replace("first", "second"))
        assert daemon.hostctl("deploy", str(program)).returncode == 0
        assert ask("/")[1] == b"second /"
        daemon.kill9()
        daemon.start()
        assert ask("/")[1] == b"second /"
        assert daemon.hostctl("app", "stop", "greeter").returncode == 0
        assert ask("/")[0] == 404
