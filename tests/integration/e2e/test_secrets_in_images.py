"""A build uses a password or a secret, and neither its log nor its image has it afterwards."""

import gzip
import secrets
import ssl
import tarfile
from pathlib import Path

import pytest

import hostd
from hostd.errors import ImageBuildError
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.etcd import make_certificates
from tests.support.addresses import addresses_on_a_device
from tests.support.git_servers import add_repository, https_server
from tests.support.job_users import User
from tests.support.package_servers import package_server, write_wheel
from tests.support.projects import renaming_package, write_files

pytestmark = pytest.mark.whole_image
TOKEN = f"t0{secrets.token_hex(11)}"


@pytest.fixture(scope="module")
def address():
    with addresses_on_a_device() as addresses:
        yield addresses[0]


@pytest.fixture(scope="module")
def served(tmp_path_factory, address):
    root = tmp_path_factory.mktemp("served")
    make_certificates(root, [address])
    trusted = Path(ssl.get_default_verify_paths().cafile).read_text()
    (root / "bundle.pem").write_text(trusted + (root / "ca.pem").read_text())
    add_repository(root / "labtools.git", renaming_package("labtools"))
    return root


@pytest.fixture(scope="module")
def server(served, address):
    with https_server(served, address, TOKEN) as place:
        yield place


@pytest.fixture(scope="module")
def users(address, served, tmp_path_factory):
    settings = {"runtime.open_addresses": address, "build.ca_bundle": served / "bundle.pem"}
    settings["api.listen"] = f"127.0.0.1:{free_port()}"
    with DaemonProcess(shared_data_dir(), **settings) as daemon:
        top, made = tmp_path_factory.mktemp("users"), []
        for name in ("ada", "bo"):
            daemon.hostctl("user", "add", name, check=True)
            made.append(User(daemon, name, top / name))
        yield made
        for each in made:
            each.client.close()


def build(user, dockerfile, *options, status=0):
    write_files(user.directory, {"Dockerfile": f"FROM debian_slim\n{dockerfile}\n"})
    return user.run("build", ".", *options, status=status)


def in_image(user, image, command):
    return user.run("shell", image, "-c", command).stdout


def places_with_token(user, image):
    """Search the image's record, and every layer of its archive."""
    user.run("-y", "image", "export", image, str(path := user.directory.parent / f"{image}.tar"))
    places = {"record": user.run("--json", "image", "show", image).stdout.encode()}
    with tarfile.open(path) as archive:
        for member in filter(tarfile.TarInfo.isfile, archive):
            data = archive.extractfile(member).read()
            places[member.name] = gzip.decompress(data) if data[:2] == b"\x1f\x8b" else data
    path.unlink()
    return [name for name, data in places.items() if TOKEN.encode() in data]


def test_later_steps_use_a_password_that_the_image_lacks(users, server):
    ada = users[0]
    write_files(ada.directory, {"requirements.txt": f"git+https://ada:{TOKEN}@{server}/x.git\n"})
    dockerfile = f"""ARG TOKEN={TOKEN}
        ENV ORIGIN=https://ada:$TOKEN@{server}/labtools.git
        COPY requirements.txt /
        RUN set -x; git clone $ORIGIN /tools; echo "index-url = $ORIGIN" >/opt/pip.conf
        RUN git -C /tools fetch"""
    done = build(ada, dockerfile)
    image = done.stdout.split()[0]
    assert TOKEN not in done.stderr
    assert places_with_token(ada, image) == []
    shown = in_image(ada, image, "echo $ORIGIN; git -C /tools remote get-url origin")
    assert shown == f"https://{server}/labtools.git\n" * 2
    assert build(ada, dockerfile).stdout.split()[0] == image


@pytest.mark.parametrize("option", ["--pip", "--requirements"])
def test_a_private_package_is_installed_and_its_token_is_gone(users, server, option):
    ada, requirement = users[0], f"git+https://ada:{TOKEN}@{server}/labtools.git"
    write_files(ada.directory, {"requirements.txt": requirement})
    value = requirement if option == "--pip" else "requirements.txt"
    job = ada.finish("--no-files", option, value, "python", "-c", "import labtools").object_id
    record = ada.json("job", "show", job)
    assert TOKEN not in str(record) + ada.run("logs", job).stdout
    assert places_with_token(ada, record["image_id"]) == []


@pytest.mark.parametrize(
    ("revision", "shown"), [("a1" * 20, "ada:(hidden)@"), ("main", "@main cannot be resolved")]
)
def test_a_failed_build_shows_no_password(users, server, revision, shown):
    ada, requirement = users[0], f"git+https://ada:{TOKEN}@{server}/missing.git@{revision}"
    said = ada.run("submit", "--no-files", "--pip", requirement, "true", status=9).stderr
    for path in ("jobs?all=1", "builds", "events"):
        said += str(ada.client.request("GET", f"/api/v1/{path}"))
    assert shown in said
    assert TOKEN not in said


def test_a_token_in_a_wheels_query_is_used_and_then_gone(users, address, tmp_path):
    ada = users[0]
    write_wheel(tmp_path, "kit", "new")
    with package_server(tmp_path, address) as files:
        wheel = f"kit @ {files.url}/kit-1.0-py3-none-any.whl?private_token={TOKEN}"
        job = ada.finish("--no-files", "--pip", wheel, "python", "-c", "import kit").object_id
        assert all(TOKEN in each for each in files.asked)
    record = ada.json("job", "show", job)
    assert TOKEN not in str(record) + ada.run("logs", job).stdout
    assert places_with_token(ada, record["image_id"]) == []


def built_with_secret(user, value, command):
    secret = hostd.Secret.from_dict({"TOKEN": value})
    image = hostd.Image.debian_slim().run_commands(command, secrets=[secret])
    return hostd.Job.submit("true", image=image, no_files=True, client=user.client).wait(120)


def test_a_secret_is_taken_out_of_what_git_has_written(users, server):
    command = f"git clone https://ada:$TOKEN@{server}/labtools.git /tools"
    image = built_with_secret(users[0], TOKEN, command)["image_id"]
    assert places_with_token(users[0], image) == []


def test_a_step_that_leaves_its_secret_behind_fails(users):
    with pytest.raises(ImageBuildError, match="the secret TOKEN into /root/login"):
        built_with_secret(users[0], TOKEN, "echo $TOKEN >/root/login")


def test_a_colleague_does_not_get_the_layer_that_my_secret_has_made(users):
    command = f"echo ${{#TOKEN}} >/length # {TOKEN[:6]}"
    lengths = []
    for user, value in zip(users, ("short", "a bit longer"), strict=True):
        image = built_with_secret(user, value, command)["image_id"]
        lengths.append(in_image(user, image, "cat /length"))
    assert lengths == ["5\n", "12\n"]
