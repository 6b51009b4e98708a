"""Every host of a lab dies with its disk, one after the other, while people go on writing."""

import io
import itertools
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

import hostd
from hostd.errors import Error
from hostd.sdk.client import Client
from tests.cluster.lab import wait_for
from tests.support.small_lab import MIB, SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]


def keep_uploading(lab, acknowledged, stop):
    for number, host in enumerate(itertools.cycle(lab.hosts)):
        if stop.wait(0.1):
            return
        content = os.urandom((100, 5_000, 300_000)[number % 3])
        with suppress(Error, OSError), closing(Client(socket_path=str(host.socket))) as client:
            with hostd.Volume.from_name("data", client=client).batch_upload() as batch:
                batch.put_file(io.BytesIO(content), f"upload-{number}")
            acknowledged[f"upload-{number}"] = content


def has_three_voters(lab):
    members = lab.api("GET", "/cluster/members")["items"]
    return len(members) == len(lab.hosts) and sum(e["role"] == "voter" for e in members) >= 3


@pytest.mark.parametrize("engine", ["embedded", pytest.param("etcd", marks=pytest.mark.long)])
def test_every_acknowledged_byte_outlives_all_disks(engine):
    with SmallLab(4, engine=engine) as lab, ThreadPoolExecutor(1) as pool:
        lab.ctl("volume", "create", "data")
        shards = lab.data_set("set", [17 * MIB] + [20_000] * 100)
        lab.ctl("volume", "put", "data", shards, "/set")
        acknowledged = {f"set/{each.name}": each.read_bytes() for each in shards.iterdir()}
        stop, results = threading.Event(), {}
        load = pool.submit(keep_uploading, lab, acknowledged, stop)
        try:
            for number in range(1, 5):
                name, before = f"run-{number}", len(acknowledged)
                lab.job(number, f"seq {number} 30000 >model", "--name", name, "--wait")
                results[name] = b"".join(b"%d\n" % n for n in range(number, 30_001))
                wait_for("three voters", lambda: has_three_voters(lab))
                wait_for("more uploads", lambda before=before: len(acknowledged) > before + 2)
                contents = [*acknowledged.values(), *results.values()]
                lab.wait_for_copies()
                assert min(len(lab.holders(each)) for each in contents if len(each) > 1_024) >= 2
                lab.replace(number)
        finally:
            stop.set()
        load.result()
        lab.wait_for_copies()
        volume = hostd.Volume.from_name("data", client=lab.host(1).client())
        for path, content in acknowledged.items():
            assert b"".join(volume.read_file(path)) == content, path
        for name, content in results.items():
            lab.ctl("job", "get", name, "--to", lab.work / name)
            assert next((lab.work / name).rglob("model")).read_bytes() == content
