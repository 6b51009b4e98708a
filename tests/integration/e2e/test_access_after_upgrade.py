"""What a release has stored stays usable for its owner, and closed to others, after the upgrade."""

import hashlib
import json
import os
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from hostd.errors import ConflictError
from tests.base_image import base_image_file
from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE, ROOT, DaemonProcess, free_port
from tests.releases import COMMITS, tree_of_release
from tests.unix_accounts import person, with_accounts

pytestmark = pytest.mark.long


@contextmanager
def lab_of(version):
    """Yield a daemon of a release with two people, and a function that upgrades it."""
    with ExitStack() as stack:
        top = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=CACHE)))
        (top / "scratch").mkdir()
        settings = {"api.listen": f"127.0.0.1:{free_port()}"}
        host = DaemonProcess(
            top / "data", **settings, **{"runtime.host_directories": top / "scratch"}
        )
        host.prefix = with_accounts(top)
        host.use_source(tree_of_release(version))
        stack.enter_context(host)
        assert host.client().request("GET", "/api/v1/status")["version"] == version
        ada, bob = (stack.enter_context(person(host, name)) for name in ("ada", "bob"))

        def upgrade():
            host.stop()
            host.use_source(ROOT)
            host.start()

        def python(who, *words):
            command, env = [host.python, *map(str, words)], host.environ | who.env
            return subprocess.check_output(command, env=env, timeout=120)

        yield SimpleNamespace(top=top, host=host, ada=ada, bob=bob, upgrade=upgrade, python=python)


def base_image_in(lab):
    archive = iter([base_image_file().read_bytes()])
    return lab.host.client().upload("/api/v1/images/import", archive)["items"][0]["id"]


def sha256(path):
    return f"sha256:{hashlib.sha256(path.read_bytes()).hexdigest()}"


def missing(who, names):
    return who.ask("POST", "/blobs/missing", {"digests": names})["missing"]


@pytest.mark.parametrize("version", COMMITS)
def test_a_releases_content_works_for_the_owner_alone(version, tmp_path):
    for size in (100, 9_000, 3_000_000):
        (tmp_path / str(size)).write_bytes(os.urandom(size))
    names, volume = list(map(sha256, tmp_path.iterdir())), ("-m", "hostd.cli", "volume")
    table = "import hostd; d = hostd.Dict.from_name('d', create_if_missing=True)"
    with lab_of(version) as lab:
        lab.python(lab.ada, *volume, "create", "scans")
        lab.python(lab.ada, *volume, "put", "scans", tmp_path, "/old")
        lab.python(lab.ada, "-c", f"{table}; d[1] = b'a' * 3_000_000")
        lab.upgrade()
        lab.host.hostctl("cluster", "set", "ownership", "on").check_returncode()
        lab.ada.run("volume", "unshare", "scans").check_returncode()

        wait_for("the rule for checksums", lambda: missing(lab.bob, names) == names)
        assert missing(lab.ada, names) == []
        lab.python(lab.bob, *volume, "create", "his")
        for who, name in ((lab.ada, "scans"), (lab.bob, "his")):
            lab.python(who, *volume, "put", name, tmp_path / "9000", "/new")
            assert (
                lab.python(who, *volume, "get", name, "/new", "-")
                == (tmp_path / "9000").read_bytes()
            )
        assert lab.python(lab.bob, "-c", f"{table}; d[2] = d[1]; print(len(d[2]))") == b"3000000\n"


def test_a_user_whom_0_3_0_has_deleted_leaves_nothing_to_a_namesake():
    with lab_of("0.3.0") as lab:
        lab.ada.run("secret", "create", "key", "KEY=hers").check_returncode()
        lab.host.client().request("DELETE", "/api/v1/users/ada")
        lab.upgrade()
        with pytest.raises(ConflictError, match="secret: 1"):
            lab.host.client().request("POST", "/api/v1/users", {"name": "ada"})


def test_names_with_a_line_break_can_be_deleted():
    with lab_of("0.3.0") as lab:
        image = base_image_in(lab)
        lab.ada.ask("POST", "/workspaces", {"name": "a\n", "image_id": image})
        lab.ada.ask("POST", "/objects", {"kind": "volume", "name": "a\n", "create": "new"})
        lab.ada.ask("POST", "/environments", {"name": "a\n"})
        lab.upgrade()
        done = lab.ada.run("-y", "volume", "delete", "a\n")
        assert done.returncode == 0, done.stderr
        lab.ada.run("-y", "workspace", "delete", "a\n").check_returncode()
        lab.ada.ask("DELETE", "/environments/a%0A")


def test_a_workspace_of_0_3_0_keeps_its_home_and_doctor_names_its_token():
    with lab_of("0.3.0") as lab:

        def inside(line):
            container = lab.ada.ask("POST", "/workspaces/dev/start")["container_id"]
            done = lab.ada.run("exec", container, "--", "sh", "-ec", line)
            assert done.returncode == 0, done.stderr
            return done.stdout.strip()

        options = ("--image", base_image_in(lab), "--host-dir", f"{lab.top}/scratch:/s")
        lab.ada.run("workspace", "create", "dev", *options).check_returncode()
        inside("mkdir -m 700 db; echo row > db/f; chown -R 33:44 db; chmod 4700 db/f")
        token = json.loads(inside("hostctl -o json token create"))
        lab.ada.ask("POST", "/tokens", {"name": "outside"})
        lab.ada.ask("POST", "/workspaces/dev/stop")
        lab.upgrade()

        assert inside("cat db/f; stat -c '%u:%g %a' db/f") == "row\n33:44 4700"
        lab.ada.ask("POST", "/workspaces/dev/stop")
        found = {each["id"]: each["found"] for each in lab.ada.ask("GET", "/doctor")["items"]}
        assert found["workspace-tokens"].endswith(f": {token['id']}")
