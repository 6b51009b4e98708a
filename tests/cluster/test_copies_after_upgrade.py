"""A cluster of release 0.3.0, with single and surplus copies, is upgraded host by host."""

import io
import os
import signal
from functools import partial

import pytest

import hostd
from tests.cluster.lab import installed, wait_for
from tests.releases import unpack_release
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


def collect_everywhere(lab):
    for number in range(1, len(lab.hosts) + 1):
        lab.api("POST", f"/hosts/{lab.id(number)}/cas/gc", {})


@pytest.mark.parametrize("order", [(1, 2, 3, 4), (4, 3, 2, 1)], ids=["leader first", "leader last"])
def test_it_ends_with_two_copies_of_everything(tmp_path, monkeypatch, order):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    install = partial(installed, version="0.3.0", source=unpack_release("0.3.0", tmp_path))
    with SmallLab(4, install=install) as lab:
        client, files = lab.host(1).client(), {}
        volume = hostd.Volume.from_name("data", create_if_missing=True, client=client)

        def put():
            content = files[name := f"file-{len(files)}"] = os.urandom(50_000)
            with volume.batch_upload() as batch:
                batch.put_file(io.BytesIO(content), name)
            return content

        surplus, *singles = [put() for _ in range(12)]
        for number in range(1, 5):
            lab.job(number, "cat /data/file-0 >/dev/null", "--volume", "data:/data:ro", "--wait")
        for content in singles:
            for number in lab.holders(content)[:-1]:
                lab.blob_path(number, content).unlink()
        (lab.programs / "current").unlink()
        installed(lab.programs)
        for number in order:
            assert len(lab.holders(surplus)) == 4
            lab.host(number).process.send_signal(signal.SIGHUP)
            status = partial(lab.host(number).client().request, "GET", "/api/v1/status")
            wait_for("the new version", lambda ask=status: ask()["version"] == hostd.__version__)
            wait_for("all hosts are back", lambda: all(map(lab.is_whole, lab.hosts)))
            lab.host(number).hostctl("cas", "gc")
            lab.job(number, f"seq {number} 9999 >model", "--wait")
            assert len(lab.holders(b"".join(b"%d\n" % n for n in range(number, 10_000)))) >= 2
            assert len(lab.holders(put())) >= 2
        lab.wait_for_copies()

        def has_two_copies():
            collect_everywhere(lab)
            return {len(lab.holders(each)) for each in files.values()} == {2}

        wait_for("two copies of each file", has_two_copies)
        for name, content in files.items():
            assert b"".join(volume.read_file(name)) == content
