"""The admin's settings for the caches: off, their limits, the site's proxy, and the real hub."""

import json
import os
import shutil
import subprocess
from contextlib import contextmanager
from functools import partial

import pytest
from blake3 import blake3

from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, shared_data_dir
from tests.fakes.model_hub import ModelHub
from tests.ml_libraries import ml_libraries
from tests.model_loading import LOAD, copy, link, told
from tests.small_rootfs import put_program

pytestmark = pytest.mark.takes_turns

GET = """
import os, sys, urllib.error, urllib.request
try:
    print(urllib.request.urlopen(os.environ["HF_ENDPOINT"] + sys.argv[1]).read().decode())
except urllib.error.HTTPError as error:
    print(error.code)
"""
TRAIN = """
import json, os, torch, transformers
name = "sentence-transformers/all-MiniLM-L6-v2"
words = transformers.AutoTokenizer.from_pretrained(name)("once", return_tensors="pt")
total = transformers.AutoModel.from_pretrained(name)(**words).last_hidden_state.sum().item()
path = transformers.utils.cached_file(name, "model.safetensors")
print("told", json.dumps([round(total, 3), os.path.realpath(path).startswith("/run/hostd/models/")]))
"""
COMPILE = """
import json, torch
from torch._dynamo.utils import counters
torch.compile(lambda x: x.sin() + 1)(torch.ones(8))
print("told", json.dumps([counters["inductor"]["fxgraph_cache_hit"]]))
"""


@pytest.fixture(autouse=True)
def _empty_caches():
    shutil.rmtree(shared_data_dir() / "caches", ignore_errors=True)


def submit(daemon, *words):
    return daemon.hostctl("-q", "submit", "--no-files", "--wait", *words, timeout_s=1_200)


def load(daemon, code):
    return told(submit(daemon, "--pip", "huggingface_hub", "python", "-c", LOAD + code))


def test_a_host_with_the_caches_off_gives_containers_nothing():
    with DaemonProcess(shared_data_dir(), **{"cache.models": "false", "cache.compiled": 0}) as host:
        said = submit(host, "sh", "-c", "env; grep /run/hostd /proc/mounts | cut -d' ' -f2").stdout
    assert "HOSTD_JOB_ID" in said
    assert "/run/hostd/api" in said.split()
    assert [word for word in ("HF_ENDPOINT", "TRITON", "models", "compiled") if word in said] == []


def test_the_mount_points_of_the_caches_cost_a_job_no_files_in_its_writable_layer():
    script = "ls /run/hostd; echo ready; sleep 600"
    # A site's directories of packages need mount points of their own.
    with DaemonProcess(shared_data_dir(), **{"runtime.inherit_site": "false"}) as host:
        job = host.hostctl("-q", "submit", "--no-files", "sh", "-c", script).stdout.strip()
        wait_for("the job runs", lambda: "ready" in host.hostctl("logs", job).stdout)
        (upper,) = host.data_dir.glob("rootfs/ct-*/upper")
        written = {str(each.relative_to(upper)) for each in upper.rglob("*")}
        seen = host.hostctl("logs", job).stdout.split()
        host.hostctl("job", "cancel", job, check=True)
    assert {"models", "compiled"} <= set(seen)
    assert written == {"etc", "etc/hosts", "etc/hostname"}  # The job may edit these two files.


def test_the_daemon_reaches_the_hub_through_the_site_s_proxy():
    with ModelHub() as proxy:  # It also answers for absolute URLs, as a proxy does.
        commit = proxy.add("lab/tiny", {"a": b""})
        host = DaemonProcess(shared_data_dir(), **{"cache.hub_url": "http://hub.invalid"})
        host.prefix = ["env", f"http_proxy={proxy.url}", "no_proxy="]
        with host:
            get = partial(submit, host, "python", "-c", GET)
            assert json.loads(get("/api/models/lab/tiny").stdout)["sha"] == commit
            assert get("/api/%2E%2E/models").stdout.strip() == "400"


def test_a_job_that_outlives_the_daemon_still_gets_links(tmp_path):
    weights = os.urandom(2 << 20)
    code = f"""{LOAD}
import time
load("lab/tiny", cache_dir="/tmp")
print("waiting")
while not os.path.exists("/shared/go"):
    time.sleep(0.05)
tell(load("lab/tiny"))
"""
    settings = {"runtime.host_directories": tmp_path, "cache.keep_free_bytes": 1}
    words = ("--pip", "huggingface_hub", "--host-dir", f"{tmp_path}:/shared", "python", "-c", code)
    with (
        ModelHub() as hub,
        DaemonProcess(shared_data_dir(), **{"cache.hub_url": hub.url}, **settings) as host,
    ):
        hub.add("lab/tiny", {"weights": weights})
        job_id = host.hostctl("-q", "submit", "--no-files", *words, timeout_s=600).stdout.strip()
        wait_for("its start", lambda: "waiting" in host.hostctl("logs", job_id).stdout)
        wait_for("the entry", lambda: list(host.data_dir.glob("caches/models/" + "?" * 64)))
        host.kill9()
        host.start()
        (tmp_path / "go").touch()
        assert told(host.hostctl("attach", job_id)) == [link(weights)]


def test_models_that_nobody_holds_and_large_kernels_leave_the_disk_when_it_is_short():
    held, idle = os.urandom(2 << 20), os.urandom(2 << 20)
    limits = {"cache.keep_free_bytes": 1 << 59, "cache.compiled_bytes_max": "1M"}
    with (
        ModelHub() as hub,
        DaemonProcess(shared_data_dir(), **{"cache.hub_url": hub.url}, **limits) as host,
    ):
        hub.add("lab/tiny", {"held": held, "idle": idle})
        holder = f"""{LOAD}
import shutil, time
while load("lab/tiny", "held")[0] != "link":
    shutil.rmtree(hf.constants.HF_HUB_CACHE)
print("holding")
time.sleep(600)
"""
        words = ("submit", "--no-files", "--cpu", "0.1", "--pip", "huggingface_hub", "python", "-c")
        job_id = host.hostctl("-q", *words, holder, timeout_s=600).stdout.strip()
        wait_for("the link", lambda: "holding" in host.hostctl("logs", job_id).stdout)
        kernel = "open('/run/hostd/compiled/large', 'wb').write(os.urandom(2 << 20))"
        assert load(host, f"{kernel}; tell(load('lab/tiny', 'idle', cache_dir='/tmp'))") == [
            copy(idle)
        ]
        blob = host.data_dir / "cas/objects" / (name := blake3(idle).hexdigest())[:2] / name[2:]
        wait_for("the blob's end", lambda: not blob.exists())
        wait_for("the kernel's end", lambda: not list(host.data_dir.glob("caches/*/*/*/large")))
        assert load(host, "tell(load('lab/tiny', 'held'))") == [link(held)]
        host.hostctl("--yes", "job", "cancel", job_id).check_returncode()


def test_a_job_that_needs_the_disk_gets_a_model_s_room_and_is_not_ended(tmp_path):
    weights = os.urandom(32 << 20)
    fetch = """place=${HF_ENDPOINT#http://}; exec 3<>/dev/tcp/${place/://}
        printf 'GET /lab/big/resolve/main/weights HTTP/1.0\\r\\n\\r\\n' >&3; wc -c <&3"""
    (tools := tmp_path / "tools").mkdir()
    for name in ("bash", "wc", "fallocate", "sleep"):
        put_program(name, tools)
    with ModelHub() as hub, _own_disk(tmp_path, 256) as data:
        hub.add("lab/big", {"weights": weights})
        settings = {"cache.keep_free_bytes": 1, "runtime.disk_reserve_mib": 32}
        with DaemonProcess(data, **{"cache.hub_url": hub.url}, **settings) as host:
            host.hostctl("image", "import", str(tools), "--name", "tools").check_returncode()
            bash = ("--image", "tools", "bash", "-c")
            assert int(submit(host, *bash, fetch).stdout) > len(weights)
            wait_for("the entry", lambda: list(data.glob("caches/models/" + "?" * 64)))
            blob = data / "cas/objects" / (name := blake3(weights).hexdigest())[:2] / name[2:]
            into_reserve = shutil.disk_usage(data).free - (20 << 20)
            script = f"fallocate -l {into_reserve} /large; echo filled; sleep 600"
            job_id = host.hostctl("-q", "submit", "--no-files", *bash, script).stdout.strip()
            wait_for("the model's end", lambda: not blob.exists())
            wait_for("the job's word", lambda: "filled" in host.hostctl("logs", job_id).stdout)
            assert host.client().request("GET", f"/api/v1/jobs/{job_id}")["state"] == "running"


@contextmanager
def _own_disk(folder, size_mib):
    image, point = folder / "ext4", folder / "point"
    point.mkdir()
    with image.open("wb") as file:
        file.truncate(size_mib << 20)
    subprocess.run(["mkfs.ext4", "-q", "-m0", image], check=True)
    subprocess.run(["mount", "-o", "loop", image, point], check=True)
    try:
        (point / "data").mkdir()
        yield point / "data"
    finally:
        subprocess.run(["umount", point], check=True)
        image.unlink()


@pytest.mark.long
@pytest.mark.timeout(2_400)
def test_unchanged_from_pretrained_finds_a_real_model_that_another_job_has_downloaded():
    libraries = ml_libraries()
    settings = {"runtime.host_directories": libraries, "cache.keep_free_bytes": 1}
    options = ("--host-dir", f"{libraries}:/ml:ro", "--env", "PYTHONPATH=/ml/lib")
    with DaemonProcess(shared_data_dir(), **settings) as host:
        first, second = (told(submit(host, *options, "python", "-c", TRAIN)) for _ in range(2))
    assert second == [first[0], True]


@pytest.mark.long
@pytest.mark.timeout(2_400)
def test_a_second_job_finds_what_inductor_has_compiled():
    libraries = ml_libraries()
    options = ("--host-dir", f"{libraries}:/ml:ro", "--env", "PYTHONPATH=/ml/lib")
    with DaemonProcess(shared_data_dir(), **{"runtime.host_directories": libraries}) as host:
        hits = [told(submit(host, *options, "python", "-c", COMPILE)) for _ in range(2)]
    assert hits == [[0], [1]]
