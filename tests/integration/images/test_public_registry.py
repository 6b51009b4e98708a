"""A registry as the public ones are: tokens, ``library``, indexes of several architectures, zstd."""

import base64
import json
import platform
import shutil
from contextlib import closing

import pytest

from tests.daemon_process import DaemonProcess
from tests.integration.images.conftest import RegistryServer, run
from tests.integration.images.token_server import TokenServer

NAME = "images.example"
"""What Dockerfiles call the registry; the site's settings say where it is."""
OWN = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]


@pytest.fixture(scope="module")
def public(tmp_path_factory):
    folder = tmp_path_factory.mktemp("public")
    with closing(TokenServer(folder)) as tokens, closing(RegistryServer(folder, tokens.auth)) as it:
        yield it


@pytest.fixture(scope="module")
def daemon(public, tmp_path_factory):
    settings = {"build.registry": public.address}
    settings["build.registries"] = f'{{ "{NAME}" = "{public.address}" }}'
    with DaemonProcess(tmp_path_factory.mktemp("site") / "data", **settings) as process:
        yield process


def succeed(daemon, *args, **more):
    done = daemon.hostctl(*args, **more)
    assert done.returncode == 0, done.stderr
    return done.stdout


def variable_of(daemon, image, name):
    return json.loads(succeed(daemon, "image", "show", image, "-o", "json"))["config"]["env"][name]


@pytest.mark.long
def test_index_by_buildah_gives_the_image_of_this_machine(daemon, public, tmp_path):
    buildah = ["buildah", f"--root={tmp_path}/r", f"--runroot={tmp_path}/s", "--storage-driver=vfs"]
    (tmp_path / "context").mkdir()
    (tmp_path / "context/Dockerfile").write_text(
        "FROM scratch\nARG TARGETARCH\nENV FOR=$TARGETARCH\nCOPY Dockerfile /\n"
    )
    for kind in ("s390x", OWN, "riscv64"):
        run(*buildah, "bud", f"--platform=linux/{kind}", "--manifest=all", f"{tmp_path}/context")
    push = [*buildah, "manifest", "push", "--all", "--tls-verify=false", "--creds=lab:secret"]
    for form in ("oci", "v2s2"):
        target = f"docker://{public.address}/library/many:{form}"
        run(*push, f"--format={form}", f"--digestfile={tmp_path}/digest", "all", target)
        pinned = f"{NAME}/many:gone@{(tmp_path / 'digest').read_text()}"
        for name in (f"many:{form}", pinned):
            assert (
                variable_of(daemon, succeed(daemon, "image", "pull", name).split()[0], "FOR") == OWN
            )


def test_image_of_another_architecture_comes_with_a_warning(daemon, public, layout, tmp_path):
    copy = f"{shutil.copytree(layout, tmp_path / 'oci')}:v1"
    for kind in ("s390x", OWN):
        run("umoci", "config", "--image", copy, "--architecture", kind)
        public.skopeo("copy", f"oci:{copy}", f"docker://{public.address}/library/one:{kind}")
        done = daemon.hostctl("image", "pull", f"one:{kind}")
        assert done.returncode == 0, done.stderr
        assert ("warning: it is made for linux/s390x" in done.stderr) == (kind != OWN), done.stderr


@pytest.mark.long
def test_layers_in_zstd_by_skopeo_are_the_same_image(daemon, public, layout, tmp_path):
    packed, name = f"oci:{tmp_path}/packed:1", f"{public.address}/library/packed"
    run(
        "skopeo",
        "copy",
        "--dest-compress",
        "--dest-compress-format=zstd",
        f"oci:{layout}:v1",
        packed,
    )
    public.skopeo("copy", "--preserve-digests", packed, f"docker://{name}")
    assert "tar+zstd" in public.skopeo("inspect", "--raw", f"docker://{name}")
    pulled = succeed(daemon, "image", "pull", name).split()[0]
    assert pulled == succeed(daemon, "image", "import", str(layout)).split()[0]


def test_tag_without_a_registry_is_asked_for_again(daemon, public, layout, tmp_path):
    run("cp", "-a", str(layout), str(tmp_path / "oci"))
    for version in "12":
        run("umoci", "config", "--image", f"{tmp_path}/oci:v1", "--config.env", f"V={version}")
        public.skopeo("copy", f"oci:{tmp_path}/oci:v1", f"docker://{public.address}/library/tool")
        succeed(daemon, "image", "pull", "tool")
        assert variable_of(daemon, "tool", "V") == version


def test_private_repository_needs_the_login_of_the_name(daemon, layout, tmp_path):
    image = succeed(daemon, "image", "import", str(layout)).split()[0]
    entry = {"auth": base64.b64encode(b"lab:secret").decode()}
    login = {"auths": {f"https://index.{NAME}/v1/": entry}}
    (tmp_path / "config.json").write_text(json.dumps(login))
    name, logged_in = f"{NAME}/lab/private:1", {"DOCKER_CONFIG": str(tmp_path)}
    for command in (("push", image, name), ("pull", name)):
        assert daemon.hostctl("image", *command).returncode == 4
        said = succeed(daemon, "image", *command, env=logged_in)
    assert said.split()[0] == image
