"""A job reads the files that another host has written, and a new leader goes on with it."""

import hashlib

import pytest

import hostd
from hostd.sdk.api import API, routes
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


def test_a_setup_step_gets_the_projects_files_on_another_host(lab, tmp_path):
    leader = lab.leader()
    words = ("submit", "--wait", "--cpu", "0.1", "--setup", "tail -c 2 rows >/last", "cat", "/last")
    route = f"/api/v1/hosts/{host_id_of(leader)}"
    leader.client().request("PATCH", route, {"state": "cordoned"})
    try:
        for row in ("a\n", "b\n"):
            (tmp_path / "rows").write_text(row * 100_000)
            done = leader.hostctl(*words, cwd=tmp_path, timeout_s=300)
            assert "running on host" in done.stderr
            assert done.stdout == row
    finally:
        leader.client().request("PATCH", route, {"state": "active"})


def test_inputs_and_schedules_outlast_the_leader(lab):
    lab.wait_safe()
    leader = lab.leader()
    writer, reader = (each for each in lab.hosts if each is not leader)
    api = API(reader.client())

    def submit(host, script, **options):
        where = {"hosts": [host_id_of(host)], "client": api.client}
        return hostd.Job.submit("sh", "-ec", script, cpu=0.1, no_files=True, **where, **options)

    first = submit(writer, "yes | head -c 20000000 >rows")
    assert first.wait(180)["state"] == "succeeded"
    gate = submit(writer, "true", hold=True)
    inputs, script = {"/in": first}, "sha256sum </in/rows"
    held = submit(reader, script, inputs=inputs, hold=True)
    waiting = submit(reader, script, inputs={**inputs, "/empty": gate})
    template = submit(reader, script, inputs=inputs, schedule="0 0 29 2 *")

    leader.kill9()
    wait_for("the next leader", held.state)
    gate.release()
    held.release()
    run = api.call(routes.run_now(template.object_id), retry=True)["id"]

    for job in (held, waiting, hostd.Job.from_id(run, api.client)):
        assert job.wait(180)["state"] == "succeeded"
        assert job.logs.tail(1)[0].text[:64] == hashlib.sha256(b"y\n" * 10_000_000).hexdigest()
    leader.start()
