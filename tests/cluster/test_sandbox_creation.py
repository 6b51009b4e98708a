"""A request for a sandbox goes on through a change of the leader, and makes one sandbox."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

import hostd
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.root]


def listed(client, path):
    return client.request("GET", f"/api/v1/{path}")["items"]


@pytest.fixture
def roles(lab):
    """Give the leader and a follower's client, and end all sandboxes afterwards."""
    lab.wait_safe()
    leader = lab.leader()
    client = next(each for each in lab.hosts if each is not leader).client()
    yield leader, client
    if not leader.is_running:
        leader.start()
    wait_for("all hosts are back", lambda: all(map(lab.is_whole, lab.hosts)))
    for each in hostd.Sandbox.list(client=client):
        each.terminate()


def create(client, *words, **options):
    return hostd.Sandbox.create(*words, isolation="runc", client=client, **options)


def test_a_sandbox_that_waits_starts_under_the_next_leader(lab, roles):
    leader, client = roles
    for _ in lab.hosts:
        create(client, cpu=os.cpu_count())
    holders, lost = listed(client, "sandboxes"), host_id_of(leader)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(create, client, cpu=1, name="next")
        wait_for("it waits", lambda: listed(client, "waiting"))
        leader.kill9()
        wait_for("it waits again", lambda: listed(client, "waiting"))
        freed = next(each["id"] for each in holders if each["host_id"] != lost)
        hostd.Sandbox.from_id(freed, client).terminate()
        made = waiting.result().object_id
    assert [each["id"] for each in listed(client, "sandboxes?all=1&name=next")] == [made]


def test_sandboxes_that_are_starting_when_the_leader_dies_are_made_once(lab, roles):
    leader, client = roles
    names = [f"box{number}" for number in range(12)]
    with ThreadPoolExecutor(len(names)) as pool:
        # Without a name, nothing but the request's key can prevent a second sandbox.
        futures = [
            pool.submit(create, client, "sh", "-c", f"echo {name}; exec sleep 600", app="burst")
            for name in names
        ]
        wait_for("some have their hosts", lambda: len(listed(client, "sandboxes?app=burst")) >= 2)
        leader.kill9()
        leader.start()
        boxes = [each.result() for each in futures]
    running = {each["id"] for each in listed(client, "sandboxes?app=burst")}
    assert running == {each.object_id for each in boxes}
    assert [next(iter(each.stdout)) for each in boxes] == [f"{name}\n" for name in names]
