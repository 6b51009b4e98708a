"""hostctl cloud against a real daemon and the stand-ins. No instance boots here."""

import json
import os
from contextlib import closing

import pytest

from hostd.cli.group import run_command_line
from hostd.errors import PermissionDeniedError
from hostd.sdk.client import Client
from tests.cluster.guests import holders_of
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port
from tests.fakes.clouds import fake_cloud

pytestmark = [pytest.mark.root, pytest.mark.slow]
LIMITS = ("--max", "2", "--budget-day", "20")


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    listen = {"api.listen": f"127.0.0.1:{free_port()}"}
    with DaemonProcess(tmp_path_factory.mktemp("data"), **listen) as daemon:
        yield daemon


@pytest.fixture(params=["gcp", pytest.param("aws", marks=pytest.mark.long)])
def cloud(request):
    with fake_cloud(request.param) as cloud:
        yield cloud


class Admin:
    """Has the cloud's credentials in the usual place, and a pool of the test's own."""

    def __init__(self, words, capsys):
        self.words, self.capsys, self.pool = words, capsys, f"pool-{os.urandom(3).hex()}"

    def run(self, *words, status=0):
        ended = run_command_line(["cloud", *words])
        said = "".join(self.capsys.readouterr())
        assert ended == status, said
        return said

    def add(self, *words, status=0):
        return self.run("add", self.pool, *self.words, *LIMITS, *words, status=status)

    def show(self):
        return json.loads(self.run("show", self.pool, "--json"))


@pytest.fixture
def admin(daemon, cloud, tmp_path, monkeypatch, capsys):
    words, variables = cloud.add_arguments(tmp_path)
    monkeypatch.delenv("AWS_SESSION_TOKEN", raising=False)
    for name, value in {**variables, "HOSTD_SOCKET": str(daemon.socket)}.items():
        monkeypatch.setenv(name, value)
    admin = Admin(words, capsys)
    yield admin
    # Else the daemon would go on to ask a port that another test may get.
    cloud.page = cloud.rights = None
    run_command_line(["cloud", "remove", admin.pool, "--yes"])
    pools = "/api/v1/cloud/pools"
    wait_for("the pool is gone", lambda: not daemon.client().request("GET", pools)["items"])


def wait_listed(cloud):
    """The one launch, when the leader has seen it listed: else it doubts its end for minutes."""
    (launch,) = wait_for("the instance", cloud.alive)
    before = cloud.calls.count("compute.instances.list")
    wait_for("listings", lambda: cloud.calls.count("compute.instances.list") >= before + 2)
    return launch


def test_a_pool_is_added_changed_paused_and_removed(admin, cloud, daemon):
    cloud.allow_only(json.loads(admin.run("policy", cloud.provider)))
    said = admin.add("--idle", "2m")
    assert f"{cloud.type} (4 cores, 16 GiB) costs $0.19" in said
    assert cloud.open_ports() == {(7422, "198.51.100.7/32"), (7423, "198.51.100.7/32")}
    assert "exists already" in admin.add(status=5)
    cloud.allow_only(json.loads(admin.run("policy", cloud.provider, "--run-only")))
    assert "fail" not in admin.run("check", admin.pool)
    assert "$0.00 of $20.00" in admin.run("list")
    assert "$0.00 of $20.00" in admin.run("costs")

    admin.run("set", admin.pool, "--budget-day", "none", "--budget-month", "300", "--spot")
    pool = admin.show()["pool"]
    assert (pool["budget_day"], pool["budget_month"], pool["idle_s"]) == (None, 300, 120)
    assert "needs a budget" in admin.run("set", admin.pool, "--budget-month", "none", status=2)
    assert "spot" in admin.run("show", admin.pool)
    admin.run("set", admin.pool, "--egress-price", "0")
    assert "$0 for each GB to the lab" in admin.run("show", admin.pool)
    assert "expected 0 to 100" in admin.run("set", admin.pool, "--egress-price", "900", status=2)

    cloud.rights, cloud.lab_address = None, "198.51.100.8"
    assert "198.51.100.8, which the pool does not let in" in admin.run("check", admin.pool)
    admin.run("set", admin.pool, "--lab-address", "")
    assert {network for _, network in cloud.open_ports()} == {"198.51.100.8/32"}

    cloud.page = b"the cloud is down"
    admin.run("pause", admin.pool)
    admin.run("set", admin.pool, "--max", "1", "--budget-month", "0.01")
    assert (admin.show()["state"], admin.show()["pool"]["max"]) == ("paused", 1)
    admin.run("resume", admin.pool)
    assert admin.show()["state"] != "paused"
    assert "fail  account" in admin.run("check", admin.pool, "--launch", status=2)
    cloud.page = None

    secret = (
        getattr(cloud.credentials, "secret", "") or cloud.credentials.private_key.split("\n")[3]
    )
    holders = {path.parent.name for _, path in holders_of([secret.encode()], daemon.data_dir)}
    assert holders == {"cloud-credentials"}
    assert secret not in daemon.log() + admin.run("show", admin.pool, "--json")
    assert "removing" in admin.run("remove", admin.pool, "--yes")
    assert cloud.machines == []


def test_a_pool_that_could_not_launch_is_refused_and_leaves_nothing(admin, cloud, daemon):
    files = set(daemon.data_dir.glob("cloud-credentials/*"))
    assert f"did you mean {cloud.region}" in admin.add("--region", cloud.region + "x", status=2)
    assert "too little to launch" in admin.add("--budget-day", "0.01", status=2)
    cloud.quota = 0
    said = admin.add("--type", f"{cloud.gpu_type}=0.9", "--launch", status=2)
    assert "is 0, and one" in said
    assert "hint: ask for more" in said
    cloud.quota = 100
    cloud.allow_only(json.loads(admin.run("policy", cloud.provider, "--run-only")))
    assert f"hostctl cloud policy {cloud.provider}" in admin.add(status=2)
    assert "does not exist" in admin.run("show", admin.pool, status=3)
    assert (cloud.machines, cloud.open_ports()) == ([], set())
    assert set(daemon.data_dir.glob("cloud-credentials/*")) <= files


@pytest.mark.parametrize("cloud", ["gcp"], indirect=True)
def test_everybody_sees_pools_and_only_admins_touch_them(admin, daemon):
    daemon.client().request("POST", "/api/v1/users", {"name": "op", "role": "operator"})
    said = admin.add("--user", "op,@op")
    assert ("@op is not known" in said, " op is not known" in said) == (True, False)
    token = daemon.client().request("POST", "/api/v1/tokens", {"user": "op"})["token"]
    path = f"/api/v1/cloud/pools/{admin.pool}"
    with closing(Client(url=f"http://{daemon.settings['api.listen']}", token=token)) as client:
        assert client.request("GET", path)["state"] == "active"
        for method, end in (("PATCH", ""), ("DELETE", ""), ("POST", "/check"), ("POST", "/bake")):
            with pytest.raises(PermissionDeniedError):
                client.request(method, path + end, {})


@pytest.mark.long
@pytest.mark.parametrize("cloud", ["gcp"], indirect=True)
@pytest.mark.parametrize("words", [("check", "--launch"), ("bake",)], ids=["check", "bake"])
def test_the_instance_of_a_trial_ends_when_its_client_is_killed(admin, cloud, daemon, words):
    admin.add()
    with daemon.begin("cloud", words[0], admin.pool, *words[1:]) as client:
        try:
            launch = wait_listed(cloud)
        finally:
            client.kill()
    assert "poweroff" in cloud.machine(launch).user_data
    wait_for("its end", lambda: not cloud.alive())
    assert f"the {words[0]} was given up" in admin.run("show", admin.pool, launch[:-2])


@pytest.mark.long
@pytest.mark.parametrize("cloud", ["gcp"], indirect=True)
def test_a_trial_tries_each_zone_and_fails_with_the_clouds_words(admin, cloud):
    cloud.refuse("no_capacity", times=3)
    said = admin.add("--launch", "--max", "1", status=8)
    assert said.count("launching") == 3
    assert "nothing to launch at present: Google answered ZONE_RESOURCE_POOL_EXHAUSTED" in said
    admin.run("resume", admin.pool)
    cloud.refuse("setup")
    assert "hostctl cloud policy gcp" in admin.run("check", admin.pool, "--launch", status=10)
    assert cloud.machines == []


@pytest.mark.long
@pytest.mark.parametrize("cloud", ["gcp"], indirect=True)
def test_the_next_leader_ends_the_instance_of_a_bake(admin, cloud, tmp_path, monkeypatch):
    with DaemonProcess(tmp_path / "data") as daemon, monkeypatch.context() as patch:
        patch.setenv("HOSTD_SOCKET", str(daemon.socket))
        admin.add()
        with daemon.begin("cloud", "bake", admin.pool) as client:
            try:
                launch = wait_listed(cloud)
                assert "bakes already" in admin.run("bake", admin.pool, status=5)
            finally:
                daemon.kill9()
        daemon.start()
        assert client.returncode == 6
        wait_for("its end", lambda: not cloud.alive())
        assert "has lost its leader" in admin.run("show", admin.pool, launch)
