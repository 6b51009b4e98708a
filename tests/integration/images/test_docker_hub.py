"""Names without a registry, with a local registry in the place of Docker Hub."""

import base64
import json
from contextlib import closing

import pytest

from tests.daemon_process import DaemonProcess
from tests.integration.images.conftest import RegistryServer, run
from tests.integration.images.token_server import TokenServer


@pytest.fixture(scope="module")
def hub(tmp_path_factory):
    folder = tmp_path_factory.mktemp("hub")
    with closing(TokenServer(folder)) as tokens, closing(RegistryServer(folder, tokens.auth)) as it:
        yield it


@pytest.fixture(scope="module")
def daemon(hub, tmp_path_factory):
    settings = {"build.registries": f'{{ "docker.io" = "{hub.address}" }}'}
    with DaemonProcess(tmp_path_factory.mktemp("site") / "data", **settings) as process:
        yield process


def succeed(daemon, *args, **more):
    done = daemon.hostctl(*args, **more)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()[0]


def test_official_image_is_one_image_under_all_its_names_until_it_is_pulled_again(
    daemon, hub, layout, tmp_path
):
    def publish(version):
        run("umoci", "config", "--image", f"{tmp_path}/oci:v1", "--config.env", f"V={version}")
        hub.skopeo("copy", f"oci:{tmp_path}/oci:v1", f"docker://{hub.address}/library/python:3.12")

    def build(name):
        (tmp_path / "context/Dockerfile").write_text(f"FROM {name}\n")
        return succeed(daemon, "build", str(tmp_path / "context"))

    run("cp", "-a", str(layout), str(tmp_path / "oci"))
    (tmp_path / "context").mkdir()
    publish(1)
    first = build("python:3.12")
    publish(2)
    assert build("docker.io/library/python:3.12") == first
    second = succeed(daemon, "image", "pull", "python:3.12")
    assert second != first
    assert build("python:3.12") == second


def test_private_image_needs_the_entry_of_docker_login(daemon, layout, tmp_path):
    image = succeed(daemon, "image", "import", str(layout))
    entry = {"auth": base64.b64encode(b"lab:secret").decode()}
    login = {"auths": {"https://index.docker.io/v1/": entry}}
    (tmp_path / "config.json").write_text(json.dumps(login))
    logged_in = {"DOCKER_CONFIG": str(tmp_path)}
    succeed(daemon, "image", "push", image, "lab/private:1", env=logged_in)
    refused = daemon.hostctl("image", "pull", "lab/private:1")
    assert refused.returncode == 3
    assert "docker login" in refused.stderr
    assert succeed(daemon, "image", "pull", "lab/private:1", env=logged_in) == image


def test_secret_is_the_login_for_a_name_without_a_registry(daemon, hub, layout, tmp_path):
    hub.skopeo("copy", f"oci:{layout}:v1", f"docker://{hub.address}/lab/by-secret:1")
    (tmp_path / "app.py").write_text(
        "import hostd\n"
        "login = hostd.Secret.from_dict({'REGISTRY_USERNAME': 'lab', 'REGISTRY_PASSWORD': 'secret'})\n"
        "app = hostd.App('a')\n"
        "@app.function(image=hostd.Image.from_registry('lab/by-secret:1', secret=login))\n"
        "def f(): ...\n"
    )
    succeed(daemon, "build", f"{tmp_path}/app.py::f")


def test_local_name_comes_before_the_hubs(daemon, layout, tmp_path):
    image = succeed(daemon, "image", "import", str(layout), "--name", "mine")
    (tmp_path / "Dockerfile").write_text("FROM mine\n")
    assert succeed(daemon, "build", str(tmp_path)) == image
    assert succeed(daemon, "image", "pull", "mine") == image
    (tmp_path / "Dockerfile").write_text("FROM mien\n")
    assert "Dockerfile:1:1: image mien is not here" in daemon.hostctl("build", str(tmp_path)).stderr
