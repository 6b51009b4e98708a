"""An endpoint that was open stays open until its next deploy, and ``doctor`` names it till then."""

import tempfile
from pathlib import Path

import pytest

from tests.daemon_process import CACHE, ROOT, free_port
from tests.releases import tree_of_release
from tests.support.endpoint_lab import fetch
from tests.support.released_daemon import released_daemon

pytestmark = pytest.mark.long

PROGRAM = """
import hostd
app = hostd.App("board")

@app.function()
@hostd.wsgi_app()
def page():
    def answer(environ, start):
        start("200 OK", [])
        return [b"results"]
    return answer
"""


@pytest.mark.parametrize("client", ["0.7.0", "today's"])
def test_an_open_endpoint_becomes_private_with_its_next_deploy(tmp_path, client):
    program, listen = tmp_path / "board.py", f"127.0.0.1:{free_port()}"
    program.write_text(PROGRAM)
    url = f"http://{listen}/web/board-page/"

    def listed():
        checks = daemon.client().request("GET", "/api/v1/doctor", timeout=240)["items"]
        return "".join(each["found"] for each in checks if each["id"] == "open-endpoints")

    with tempfile.TemporaryDirectory(dir=CACHE) as top:
        daemon, _ = released_daemon("0.7.0", Path(top), **{"web.listen": listen})
        with daemon:
            daemon.hostctl("deploy", str(program), check=True)
            daemon.stop()
            daemon.use_source(ROOT)
            daemon.start()
            assert fetch(url) == (200, "results")
            assert "board-page" in listed()

            if client == "0.7.0":  # It sends requires_proxy_auth=False for the default too.
                daemon.client_source = tree_of_release(client)
            daemon.hostctl("deploy", str(program), check=True)
            assert (fetch(url)[0], listed()) == (401, "")

            daemon.client_source = ROOT
            daemon.hostctl("app", "rollback", "board", check=True)
            assert fetch(url)[0] == 401
