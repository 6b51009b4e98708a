"""What a client was not told by one leader, the next one knows: its changes, and whose they are."""

import io
import json
import subprocess
import sys

import pytest

import hostd
from hostd.sdk.asking import ask
from hostd.sdk.client import Client
from tests.cluster.lab import wait_for
from tests.lossy import lossy_proxy

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


def test_a_change_that_a_dead_leader_wrote_is_not_made_twice(lab):
    def upload(client):
        volume = hostd.Volume.from_name("once", create_if_missing=True, client=client)
        with volume.batch_upload() as batch:
            batch.put_file(io.BytesIO(b"content"), "/file")

    def create(client):
        hostd.Secret.objects.create("once", {"KEY": "value"}, client=client)

    for request, change in (("/upload", upload), ("/secrets", create)):
        lab.wait_safe()
        wait_for("all hosts are back", lambda: all(map(lab.is_whole, lab.hosts)))
        leader = lab.leader()
        follower = next(each for each in lab.hosts if each is not leader)
        with lossy_proxy(follower.socket) as proxy, proxy.lose(request, then=leader.kill9):
            client = Client(socket_path=str(proxy.path))
            change(client)
            client.close()
        assert lab.leader() is not leader
        leader.start()
    versions = json.loads(follower.hostctl("volume", "versions", "once", "--json").stdout)
    assert [each["version"] for each in versions["items"]] == [1]


def test_owners_pass_through_a_follower_and_outlive_the_leader(lab):
    wait_for("all hosts are back", lambda: all(map(lab.is_whole, lab.hosts)))
    leader = lab.leader()
    follower = next(each for each in lab.hosts if each is not leader)
    client = follower.client()
    client.request("POST", "/api/v1/users", {"name": "ada", "role": "user"})
    token = client.request("POST", "/api/v1/tokens", {"user": "ada"})["token"]
    url = f"https://{follower.settings['peer.advertise']}:7900"
    access = {**lab.access(), "HOSTD_URL": url, "HOSTD_TOKEN": token}

    def made(*command, env):
        program = [*lab.outside, sys.executable, "-m", "hostd.cli", "-o", "id", *command]
        environ = {**follower.environ, **env}
        return subprocess.check_output(program, env=environ, text=True, timeout=300).strip()

    expected = {}
    for owner, env in (("ada", access), ("root", {})):
        job = made("submit", "--no-files", "sleep", "600", env=env)
        expected[f"jobs/{job}"] = owner
        for _ in range(2):  # On two hosts.
            expected[f"sandboxes/{made('sandbox', 'create', env=env)}"] = owner

    def owners():
        return {path: ask(client, "GET", f"/api/v1/{path}")["owner"] for path in expected}

    def refusals():
        """What ada is told through the follower about root's work, on whichever host it is."""
        ids = [path.partition("/")[2] for path, owner in expected.items() if owner == "root"]
        for command in (("stop", "-y", ids[0]), *(("exec", each, "true") for each in ids[1:])):
            program = [*lab.outside, sys.executable, "-m", "hostd.cli", *command]
            environ = {**follower.environ, **access}
            yield subprocess.run(program, env=environ, capture_output=True, text=True, timeout=300)

    for path in [path for path, owner in expected.items() if owner == "ada"][1:]:
        assert made("exec", path.partition("/")[2], "echo", "hers", env=access) == "hers"
    assert owners() == expected
    leader.kill9()
    assert lab.leader() is not leader
    for done in refusals():
        assert "belongs to root" in done.stderr
    assert owners() == expected
    leader.start()
