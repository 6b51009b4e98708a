"""A host on which mmdebstrap cannot work makes its base image from Debian's official one."""

import base64
import json
import subprocess

import pytest

from hostd.build import aptsources
from tests import debian
from tests.daemon_process import ROOT, DaemonProcess


def host_with_an_old_keyring(directory, **settings):
    """Return a daemon that sees neither Debian's sources nor its present keys, as on Ubuntu 22.04."""
    daemon = DaemonProcess(directory / "data", **settings)
    (directory / "keyring").write_text("Debian Archive Automatic Signing Key (11/bullseye)")
    cover = f"""mount --bind {directory}/keyring {aptsources.DEBIAN_KEYRING}
        mount -t tmpfs none /etc/apt/sources.list.d
        [ ! -e /etc/apt/sources.list ] || mount --bind /dev/null /etc/apt/sources.list
        DOCKER_CONFIG={directory} exec "$@" """
    daemon.prefix = ["unshare", "--mount", "sh", "-ec", cover, "sh"]
    return daemon


@pytest.mark.long
def test_function_and_apt_step_run_on_it(tmp_path, registry):
    debian.bootstrap(tmp_path / "root", 12, variant="minbase", packages=["tzdata"])
    pack = (
        "umoci init --layout oci; umoci new --image oci:slim; umoci insert --image oci:slim root /"
    )
    subprocess.run(["sh", "-ec", pack], cwd=tmp_path, check=True)
    name = f"docker://{registry.address}/library/debian:bookworm-slim"
    registry.skopeo("copy", f"oci:{tmp_path}/oci:slim", name)
    login = {registry.address: {"auth": base64.b64encode(b"lab:secret").decode()}}
    (tmp_path / "config.json").write_text(json.dumps({"auths": login}))
    mirror = {"build.registries": f'{{ "docker.io" = "http://{registry.address}" }}'}
    with host_with_an_old_keyring(tmp_path, **mirror) as daemon:
        hello = daemon.hostctl("run", str(ROOT / "examples/hello.py"), timeout_s=800)
        assert "many: [0, 1, 4, 9, 16]" in hello.stdout, hello.stderr
        assert "mmdebstrap cannot be used on this host" in hello.stderr
        words = ("submit", "--no-files", "--wait", "--apt", "bc", "sh", "-c", "echo 6*7 | bc")
        job = daemon.hostctl(*words, timeout_s=400)
        assert job.stdout == "42\n", job.stderr


def test_host_that_reaches_no_registry_is_told_the_ways_out(tmp_path):
    with host_with_an_old_keyring(tmp_path) as daemon:
        said = daemon.hostctl("submit", "--no-files", "true").stderr
    assert "the base image cannot be made" in said
    assert "build.registries can name a mirror" in said
