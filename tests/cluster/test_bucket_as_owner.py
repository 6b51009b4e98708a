"""A real S3 service or a shared directory owns a data set that is larger than all hosts' disks."""

import hashlib
import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess
from tests.support.seaweed import BUCKET, KEYS, seaweed
from tests.support.small_lab import MIB, SmallLab

pytestmark = pytest.mark.long
DISK_MIB = 90


def restart_all(lab, between):
    with ThreadPoolExecutor() as pool:
        list(pool.map(DaemonProcess.stop, lab.hosts))
        list(map(between, lab.hosts))
        list(pool.map(DaemonProcess.start, lab.hosts))


def wipe_store(host):
    for name in ("cas", "images"):
        shutil.rmtree(host.data_dir / name)


def wait_until_check_says(lab, *texts):
    def says():
        found = "\n".join(each["found"] for each in lab.api("GET", "/cluster/check")["items"])
        return all(text in found for text in texts)

    wait_for(f"cluster check says {texts}", says)


@pytest.fixture(params=["s3", "directory"])
def lab(request, tmp_path, monkeypatch):
    with SmallLab(2, disks={1: DISK_MIB, 2: DISK_MIB}) as lab, ExitStack() as stack:
        (nas := tmp_path / "nas").mkdir()
        settings = {"peer.bucket": nas, "peer.bucket_owns": "true"}
        if request.param == "s3":
            service = seaweed(tmp_path / "s3", address=lab.address(254), prefix=lab.outside)
            settings["peer.bucket_endpoint"] = stack.enter_context(service).url
            settings["peer.bucket"] = f"s3://{BUCKET}/hostd"
            for key, value in KEYS.items():
                monkeypatch.setenv(key, value)
        restart_all(lab, lambda host: host.settings.update(settings))
        wait_until_check_says(lab, "is the owner of everything", "are in ")
        lab.ctl("volume", "create", "data")
        yield lab


def read_by_job(lab, number):
    return lab.job(number, "cat /data/*/shard-* | md5sum", "--volume", "data:/data", "--wait")


def checksum_of(directory):
    return hashlib.md5(b"".join(e.read_bytes() for e in sorted(directory.iterdir()))).hexdigest()


def test_a_data_set_larger_than_all_disks_is_put_and_read_and_survives_wiped_stores(lab):
    data = lab.data_set("set", [4 * MIB] * 42 + [20 * MIB] + [3_000] * 50)
    lab.ctl("volume", "put", "data", data, "set")
    assert checksum_of(data) in read_by_job(lab, 2)
    assert "not marked" in lab.try_ctl("cas", "gc", "--bucket").stderr
    lab.ctl("cas", "bucket-gc", "on")
    done = lab.try_ctl("--json", "cas", "gc", "--bucket", "--grace", "1m")
    assert json.loads(done.stdout)["kept_bytes"] > 2 * DISK_MIB * MIB
    restart_all(lab, wipe_store)
    assert checksum_of(data) in read_by_job(lab, 1)
    lab.wait_for_copies()


@pytest.mark.parametrize("lab", ["directory"], indirect=True)
def test_while_the_share_is_unmounted_hosts_keep_the_copies_and_bring_them_later(lab, tmp_path):
    away = (nas := tmp_path / "nas").rename(tmp_path / "away")
    nas.mkdir()
    lab.ctl("volume", "put", "data", data := lab.data_set("set", [MIB]), "set")
    lab.ctl("cas", "gc", "--grace", "1m")
    content = (data / "shard-0000").read_bytes()
    assert lab.holders(content) == [1, 2]
    wait_until_check_says(lab, "probably not mounted")
    assert list(nas.iterdir()) == []
    away.rename(nas)
    there = nas.joinpath("blobs", *lab.blob_path(1, content).parts[-2:])
    wait_for("the share has the file", there.exists)
    wait_for("the caches go", lambda: (lab.ctl("cas", "gc"), not lab.holders(content))[1])


@pytest.mark.parametrize("lab", ["directory"], indirect=True)
def test_a_disk_that_is_full_of_caches_has_room_for_a_job(lab):
    lab.ctl("volume", "put", "data", lab.data_set("set", [4 * MIB] * 15), "set")
    read_by_job(lab, 2)
    slowly = "for i in $(seq 25); do head -c 1000000 /dev/zero >>/tmp/big; sleep 0.5; done"
    assert "25000000" in lab.job(2, f"{slowly}; wc -c /tmp/big", "--wait")
