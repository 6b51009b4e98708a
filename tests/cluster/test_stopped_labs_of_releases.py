"""All hosts of a lab stop under a release, one of them early, and start again as this version."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import hostd
from hostd import __version__
from tests.cluster.lab import installed
from tests.daemon_process import DaemonProcess
from tests.releases import COMMITS, LAST, tree_of_release
from tests.support.upgrading_lab import UpgradingLab

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

STORE = """
import io, sys, hostd
name = sys.argv[1]
with hostd.Volume.from_name("data", create_if_missing=True).batch_upload() as batch:
    batch.put_file(io.BytesIO(name.encode() * 50_000), name)
hostd.Dict.from_name("scores", create_if_missing=True)[name] = 1
hostd.Secret.objects.create(name, {name.upper(): "sesame"})
"""
NAMES = ["early", "late"]


@pytest.mark.parametrize(
    ("version", "engine"),
    [*((each, "embedded") for each in COMMITS), ("0.2.0", "etcd"), (LAST, "etcd")],
)
def test_each_host_has_all_data_and_the_replicas_are_equal(monkeypatch, version, engine):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    lab = UpgradingLab(3, version, tree_of_release(version), engine=engine)
    for host in lab.hosts:
        del host.settings["runtime.patience_min_s"]  # Release 0.1.0 has no such setting.
    with lab, ThreadPoolExecutor(3) as pool:
        lab.python(STORE, "early")
        lab.hosts[-1].stop()
        lab.python(STORE, "late")
        list(pool.map(DaemonProcess.stop, lab.hosts))

        for host in lab.hosts:
            (lab.prefix_of(host) / "current").unlink()
            installed(lab.prefix_of(host))
        list(pool.map(DaemonProcess.start, lab.hosts))
        lab.wait_whole(__version__)

        for host in lab.hosts:
            assert sorted(hostd.Dict.from_name("scores", client=host.client()).keys()) == NAMES
            volume = hostd.Volume.from_name("data", client=host.client())
            for name in NAMES:
                assert b"".join(volume.read_file(name)) == name.encode() * 50_000
        options = ("--secret", "early", "--secret", "late", "--host", lab.id_of(lab.hosts[-1]))
        done = lab.hosts[0].hostctl(
            "-q", "submit", "--no-files", "--wait", *options, "echo $EARLY $LATE", timeout_s=300
        )
        assert done.stdout == "sesame sesame\n", done.stderr
        lab.wait_for_equal_replicas()
