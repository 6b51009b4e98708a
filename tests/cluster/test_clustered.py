"""Clustered functions, written for Modal, on three hosts in namespaces."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

import hostd
from hostd.errors import Error
from tests.cluster.lab import Lab, wait_for
from tests.daemon_process import ROOT

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

APP = """
import os, socket, subprocess, time
import modal

app = modal.App("gangs")
seen = modal.Dict.from_name("seen", create_if_missing=True)

@app.function(cpu=1.5, max_containers=3)
@modal.clustered(size=3)
def act(name, script="", data=b""):
    cluster, info = modal.Cluster.from_context(), modal.experimental.get_cluster_info()
    rank = cluster.container_rank()
    assert (info.rank, info.container_ips) == (rank, cluster.container_ips())
    socket.create_server((info.container_ips[rank], 0), family=socket.AF_INET6).close()
    seen[f"{name} {rank}"] = [*seen.get(f"{name} {rank}", []), len(data)]
    print(name, "in rank", rank)
    exec(script)
    return rank, cluster.object_id, cluster.container_ids()

@app.server(port=8000, unauthenticated=True, cpu=0.1)
@modal.clustered(size=2)
class Site:
    @modal.enter()
    def start(self):
        if modal.Cluster.from_context().container_rank() == 0:
            open("/tmp/index.html", "w").write(socket.gethostname())
            subprocess.Popen(["python3", "-m", "http.server", "-d", "/tmp"])
"""


@pytest.fixture(autouse=True)
def _talks_to_first_host(lab, monkeypatch):
    monkeypatch.setenv("HOSTD_SOCKET", str(lab.hosts[0].socket))


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    made, directory = Lab(3), tmp_path_factory.mktemp("app")
    for host in made.hosts:
        host.settings["web.listen"] = "127.0.0.1:7902"
    # Each rank needs most of a host.
    (directory / "gangs.py").write_text(APP.replace("1.5", str(os.cpu_count() * 0.6)))
    with made:
        made.join_all()
        made.wait_safe()
        done = made.hosts[0].hostctl("deploy", "--modal", "gangs.py", cwd=directory)
        assert done.returncode == 0, done.stderr
        yield made


@pytest.fixture
def client(lab):
    """Of a host that does not lead."""
    leader = lab.leader()
    return next(each for each in lab.hosts if each is not leader).client()


@pytest.fixture
def act(client):
    return hostd.Function.from_name("gangs", "act", client=client)


def runs(client, name):
    """The sizes of the arguments that each rank has got for this name."""
    seen = hostd.Dict.from_name("seen", create_if_missing=True, client=client)
    return [seen.get(f"{name} {rank}") for rank in range(3)]


def ranks(client):
    listed = client.request("GET", "/api/v1/containers")["items"]
    return [each for each in listed if each["function"] == "act"]


def test_all_ranks_get_each_input_and_rank_0_answers(lab, client, act):
    rank, cluster_id, ids = act.remote("large", data=bytes(5 * 2**20))
    assert rank == 0
    assert list(act.map(["a", "b"])) == [(0, cluster_id, ids)] * 2
    wait_for(
        "all", lambda: runs(client, "large") + runs(client, "b") == [[5 * 2**20]] * 3 + [[0]] * 3
    )
    assert [(each["rank"], each["id"]) for each in ranks(client)] == list(enumerate(ids))
    assert len({each["host_id"] for each in ranks(client)}) == 3
    assert hostd.Cluster.from_id(cluster_id, client=client).container_rank(ids[2]) == 2
    wait_for(
        "its log", lambda: "[rank 2] b in rank 2" in lab.hosts[0].hostctl("logs", ids[2]).stdout
    )


@pytest.mark.parametrize(
    ("script", "text"),
    [("os._exit(3)", "status 3"), ("raise KeyError('x')", "rank 1 of act raised .*KeyError")],
)
def test_a_rank_that_fails_ends_all(client, act, script, text):
    with pytest.raises(Error, match=text):
        act.remote("fails", f"if rank == 1: {script}\ntime.sleep(600)")
    assert ranks(client) == []


def test_an_idle_gang_makes_way_for_a_job_on_any_of_its_hosts(client, act):
    act.remote("idle")
    where = {"hosts": [ranks(client)[2]["host_id"]], "cpu": os.cpu_count()}
    job = hostd.Job.submit("true", no_files=True, client=client, **where)
    assert job.wait(50)["state"] == "succeeded"  # Before its scaledown_window is over.
    wait_for("the end of all ranks", lambda: not ranks(client))


def test_a_call_outlives_the_leader(lab, client, act):
    call = act.spawn("outlives", "while not seen.get('go'): time.sleep(0.2)")
    wait_for("all ranks", lambda: runs(client, "outlives") == [[0]] * 3)
    ids, leader = [each["id"] for each in ranks(client)], lab.leader()
    leader.kill9()
    leader.start()
    wait_for("the gang is followed", lambda: [each["id"] for each in ranks(client)] == ids)
    hostd.Dict.from_name("seen", client=client)["go"] = True
    assert call.get(timeout=120)[2] == ids
    assert runs(client, "outlives") == [[0]] * 3


def test_requests_to_a_server_go_to_rank_0(lab, client):
    url = hostd.Server.from_name("gangs", "Site", client=client).get_url()
    code = "import sys, urllib.request as r; print(r.build_opener(r.ProxyHandler({})).open(sys.argv[1]).read().decode())"
    command = [*lab.hosts[0].prefix, sys.executable, "-c", code, f"{url}/"]
    assert subprocess.check_output(command, text=True, timeout=120) == "rank0\n"


def test_the_example(lab):
    done = lab.hosts[0].hostctl("run", "examples/gangs/clustered.py", cwd=ROOT)
    assert "285 332833500" in done.stdout, done.stderr
