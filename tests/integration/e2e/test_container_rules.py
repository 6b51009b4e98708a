"""The rules for a container's start and end hold for every kind of work, and for forked copies."""

import re
import shlex

import pytest

from hostd.model.work import WORK_KINDS
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.support.work_kinds import FORKED, Order, started
from tests.support.workspaces import workspace_lab

# No test connects to these.
PROXY, INDEX = "http://proxy.invalid:3128", "http://index.invalid:3141/simple"
CERTIFICATE = "-----BEGIN CERTIFICATE-----\nLabAuthority\n-----END CERTIFICATE-----\n"
SAVER = "trap 'sleep 0.3; echo checkpoint $((6 * 7)); exit' TERM; echo @ready=1; sleep 600 & wait"
SCRIPT = "; ".join(
    (
        "echo @threads=$OMP_NUM_THREADS @proxy=$https_proxy @index=$PIP_INDEX_URL @uv=$UV_INDEX_URL",
        "echo @ca=$(grep -c LabAuthority $SSL_CERT_FILE /dev/null | grep -c :1)",
        "echo @passwords=$( (env; grep -rs . /run/hostd/site) | grep -c 'SEC[R]ET')",
        "echo @libcuda=$(/sbin/ldconfig -p | grep -c 'libcuda.so.1 ') @gpu=$(ls /dev/nvidia[0-9])",
        "echo @egl=$(grep -oh '0x[0-9a-f]*' /etc/nvidia/*/*)",
        "echo @first=$(cat /proc/1/comm)",
        f"sh -c {shlex.quote(SAVER)}",
        "true",  # So the program that saves is never the main process.
    )
)


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    (ca := tmp_path_factory.mktemp("site") / "ca.pem").write_text(CERTIFICATE)
    index = INDEX.replace("//", "//admin:SECRET@")
    (config := ca.with_name("hostd.toml")).write_text(
        f'[build.env]\nhttps_proxy = "{PROXY}"\nPIP_INDEX_URL = "{index}"\nTOKEN = "SECRET"\n'
    )
    settings = {
        "config": config,
        "build.ca_bundle": ca,
        "web.listen": f"127.0.0.1:{free_port()}",
        "runtime.stop_grace_s": 30,
    }
    with workspace_lab(tmp_path_factory, **settings) as made:
        yield made


@pytest.fixture(scope="module", params=[*WORK_KINDS, *FORKED])
def work(request, lab, tmp_path_factory):
    order = Order(lab.ada, lab.image, tmp_path_factory.mktemp("work"), SCRIPT, cpu=1.25, gpus=1)
    with started(request.param, order) as made:
        made.wait_output("@ready=1\n")
        made.facts = dict(re.findall(r"@(\w+)=(\S*)", made.output()))
        assert ("init" not in made.facts["first"]) == (request.param in FORKED)
        yield made


def test_thread_pools_fit_the_requested_cores(work):
    assert work.facts["threads"] == ("" if work.kind == "build" else "2")  # A step requests none.


def test_it_has_the_driver_and_egl_sees_only_its_own_gpu(work):
    assert work.facts["libcuda"] == "1"
    assert int(work.facts["egl"], 16) == 1 << int(work.facts["gpu"][-1])


def test_it_has_the_sites_proxy_and_certificates(work):
    assert work.facts["proxy"] == PROXY
    assert work.facts["ca"] == "1"


def test_it_has_the_package_index_and_only_a_build_has_its_password(work):
    assert work.facts["index"].replace("admin:(hidden)@", "") == INDEX
    assert work.facts["uv"] == work.facts["index"]
    assert (work.facts["passwords"] != "0") == (work.kind == "build")


def test_a_stop_lets_every_program_save_its_work(work):
    if work.kind == "call":  # Stopping a call only interrupts its input, and keeps the container.
        work.id = work.who.ask("GET", f"/work/{work.name}")["id"]
    work.stop()
    wait_for("the checkpoint", lambda: "checkpoint 42" in work.output(), deadline_s=20)
