"""hostctl jupyter for two members of a lab, who reach nothing but the API's port."""

import json
import urllib.request

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.integration.e2e.test_hostctl_end_to_end import JUPYTER
from tests.unix_accounts import person

pytestmark = pytest.mark.long
SETTINGS = {"api.listen": f"127.0.0.1:{free_port()}"}


def test_each_gets_their_own_and_its_address_outlasts_the_daemon(daemon, program, forwards):
    built = daemon.hostctl("build", f"{program(JUPYTER, 'lab.py')}::lab", "--name", "lab")
    assert built.returncode == 0, built.stderr
    assert daemon.hostctl("image", "share", "lab").returncode == 0

    def jupyter(who):
        done = who.run("jupyter", "--image", "lab", "--json")
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def answers(record):
        with urllib.request.urlopen(record["url"].partition("/lab")[0], timeout=30) as page:
            return b"root_dir=/notebooks" in page.read()

    with person(daemon, "ada") as ada, person(daemon, "bob") as bob:
        hers, his = jupyter(ada), jupyter(bob)
        assert hers["id"] != his["id"]
        assert hers["browser_url"].split(":")[1] != his["browser_url"].split(":")[1]
        volumes = ada.ask("GET", "/objects?kind=volume")["items"]
        owners = {each["name"]: each["owner"] for each in volumes}
        assert owners == {"notebooks": "ada", "notebooks-bob": "bob"}
        assert bob.ask("GET", f"/sandboxes/{his['id']}")["tunnels"] == []
        daemon.kill9()
        daemon.start()
        wait_for("it answers again", lambda: answers(his))
        assert (jupyter(ada), jupyter(bob)) == (hers, his)
        for who, record in ((ada, hers), (bob, his)):
            assert who.run("sandbox", "stop", record["id"]).returncode == 0
        wait_for("the ports are closed", lambda: not list(forwards.iterdir()))
