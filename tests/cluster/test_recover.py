"""A lab that has lost most of its voters follows the guide "When hosts fail"."""

import os
import shutil
import subprocess

import pytest

from tests.cluster.lab import DEADLINE_S, Lab, wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

SIZES = {"small": 20_000, "big": 20 << 20}
"""A big file is stored with a list of its chunks."""


def copy_content(old, recovered):
    """Run the guide's command."""
    parts = [f"{old}/./{name}" for name in ("cas/objects", "cas/chunks", "images")]
    command = ["rsync", "-aR", "--ignore-existing", *parts, f"{recovered}/"]
    subprocess.run(command, check=True, timeout=DEADLINE_S)


def test_one_host_goes_on_alone_and_gets_the_files_that_only_another_one_had(tmp_path):
    files = {name: os.urandom(size) for name, size in SIZES.items()}
    (tmp_path / "data").mkdir()
    for name, content in files.items():
        (tmp_path / "data" / name).write_bytes(content)
    with Lab(3) as lab:
        lab.join_all()
        lab.wait_safe()
        other = lab.leader()
        kept = next(host for host in lab.hosts if host is not other)
        other.hostctl("volume", "create", "v", check=True)
        other.hostctl("volume", "put", "v", str(tmp_path / "data"), "/data", check=True)
        wait_for("it knows", lambda: "big" in kept.hostctl("volume", "ls", "v", "/data").stdout)
        for host in lab.hosts:
            host.stop()
        for name in ("cas", "images"):  # Which hosts get a copy is a matter of chance.
            shutil.rmtree(kept.data_dir / name)

        assert "a cluster of its own" in lab.hostd(kept, "recover", "--i-lost-the-others")
        kept.start()
        for each in kept.client().request("GET", "/api/v1/hosts", timeout=20)["items"]:
            if not each["is_connected"]:
                kept.hostctl("--yes", "host", "remove", "--force", each["id"], check=True)
        get = ("volume", "get", "v", "/data", str(tmp_path / "back"))
        failed = kept.hostctl(*get)
        assert failed.returncode != 0
        assert "hostctl cluster check" in failed.stderr
        assert "volume v" in kept.hostctl("cluster", "check").stdout

        kept.stop()
        for host in lab.hosts:
            if host is not kept:
                copy_content(host.data_dir, kept.data_dir)
        kept.start()
        kept.hostctl(*get, check=True)
        found = (each for each in (tmp_path / "back").rglob("*") if each.is_file())
        assert {each.name: each.read_bytes() for each in found} == files
        assert "every object has its content" in kept.hostctl("cluster", "check").stdout
