"""A real registry (Debian's docker-registry) with a password, and a daemon beside it."""

import json
import subprocess
import time
import urllib.error
import urllib.request
from contextlib import closing
from pathlib import Path

import pytest

from tests.daemon_process import DaemonProcess, free_port
from tests.small_rootfs import put_program
from tests.support.programs import require

PASSWORDS = "lab:$2b$04$Yau3fc/qxJngEo1jTIJJeetAIt2TUzCeVeNOROhdH5sDJUCQjHGLK\n"
"""User lab, password secret; hashed with the least effort, since each request is checked."""
START_TIMEOUT_S = 30.0


def pytest_collection_modifyitems(items):
    for item in items:
        if Path(__file__).parent in Path(item.fspath).parents:
            item.add_marker(pytest.mark.root)


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    with DaemonProcess(tmp_path_factory.mktemp("images") / "data") as process:
        yield process


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """A root file system of a few megabytes with a shell."""
    root = tmp_path_factory.mktemp("files") / "root"
    for name in ("sh", "cat", "ls"):
        put_program(name, root)
    (root / "etc").mkdir()
    (root / "etc/motd").write_text("hello\n")
    (root / "etc/motd.link").symlink_to("motd")
    return root


class RegistryServer:
    """docker-registry on loopback, for a user with a password."""

    def __init__(self, folder, auth=None):
        self.address = f"127.0.0.1:{free_port()}"
        self.storage = folder / "storage"
        (folder / "passwords").write_text(PASSWORDS)
        auth = auth or {"htpasswd": {"realm": "lab", "path": f"{folder}/passwords"}}
        (folder / "config.yml").write_text(
            f"""version: 0.1
log: {{level: error}}
storage: {{filesystem: {{rootdirectory: {self.storage}}}}}
http: {{addr: "{self.address}"}}
auth: {json.dumps(auth)}
"""
        )
        self.process = subprocess.Popen(
            [require("docker-registry"), "serve", str(folder / "config.yml")],
            stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
        )  # fmt: skip
        deadline = time.monotonic() + START_TIMEOUT_S
        while not self.is_ready():
            assert time.monotonic() < deadline
            assert self.process.poll() is None
            time.sleep(0.02)

    def close(self):
        self.process.terminate()
        self.process.wait(START_TIMEOUT_S)

    def is_ready(self):
        try:
            urllib.request.urlopen(f"http://{self.address}/v2/", timeout=5)
        except urllib.error.HTTPError as error:
            with error:
                return error.code == 401
        except OSError:
            return False
        return True

    def skopeo(self, *args):
        """Run skopeo as the user; what it says."""
        options = {"copy": ["--dest-tls-verify=false", "--dest-creds=lab:secret"]}
        more = options.get(args[0], ["--tls-verify=false", "--creds=lab:secret"])
        return run("skopeo", args[0], *more, *args[1:])


def run(*command, **more):
    """Run another tool; it must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False, **more)
    assert done.returncode == 0, f"{' '.join(command)}: {done.stderr}"
    return done.stdout


@pytest.fixture(scope="module")
def registry(tmp_path_factory):
    with closing(RegistryServer(tmp_path_factory.mktemp("registry"))) as server:
        yield server


@pytest.fixture(scope="module")
def layout(files, tmp_path_factory):
    """An OCI layout of two layers, made by umoci."""
    layout = tmp_path_factory.mktemp("layout") / "oci"
    run("umoci", "init", "--layout", str(layout))
    run("umoci", "new", "--image", f"{layout}:v1")
    for part in sorted(files.iterdir()):
        run("umoci", "insert", "--image", f"{layout}:v1", str(part), f"/{part.name}")
    config = ["--config.env", "GREETING=hi there", "--config.workingdir", "/etc"]
    run("umoci", "config", "--image", f"{layout}:v1", *config, "--config.cmd", "/bin/sh")
    return layout
