"""A run keeps its version through a deployment, a new password and a change of the leader."""

from __future__ import annotations

from pathlib import Path

import pytest

import hostd
from tests.cluster.guests import lab_with_guests
from tests.cluster.jobs import host_id_of
from tests.cluster.moving_the_lead import let_lead

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

APP = """
import os, hostd
app = hostd.App("etl")
gate = hostd.Queue.from_name("gate")
@app.function(cpu=0.1, secrets=[hostd.Secret.from_name("database")])
def load(): return "{version} " + os.environ["PASSWORD"]
@app.function(cpu=0.1, timeout=900, schedule=hostd.Cron("0 0 1 1 *"))
def night():
    first = load.remote()
    gate.put("begun", partition="out")
    gate.get(timeout=600)
    return [first, load.remote(), load.spawn().get()]
"""


def test_a_run_keeps_its_version_and_gets_the_new_password(tmp_path: Path) -> None:
    with lab_with_guests("unused", members=3) as lab:
        lab.wait_for_voters()
        _, first_leader, next_leader = lab.members
        for host_id in (*map(host_id_of, lab.members[1:]), lab.guests["unused"].id):
            lab.hostctl("host", "cordon", host_id)
        let_lead(lab, first_leader)
        client, program = lab.members[0].client(), tmp_path / "etl.py"
        gate = hostd.Queue.from_name("gate", create_if_missing=True, client=client)
        gate.len()
        lab.hostctl("secret", "create", "database", "PASSWORD=old")
        program.write_text(APP.format(version="one"))
        lab.hostctl("deploy", str(program))
        run = hostd.Function.from_name("etl", "night", client=client).spawn()
        gate.get(partition="out", timeout=120)

        program.write_text(APP.format(version="two"))
        lab.hostctl("deploy", str(program))
        lab.hostctl("secret", "create", "database", "PASSWORD=new", "--force")
        let_lead(lab, next_leader)
        gate.put("go on")
        assert run.get(timeout=300) == ["one old", "one new", "one new"]
        assert hostd.Function.from_name("etl", "load", client=client).remote() == "two new"
        lab.hostctl("app", "stop", "etl")
