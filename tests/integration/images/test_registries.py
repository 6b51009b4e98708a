"""Images of other people's tools come in, and ours are taken by them."""

import base64
import hashlib
import json
import shutil
import stat
import tempfile

import pytest

from hostd.build.oci import MANIFEST_BYTES_MAX
from hostd.fs import CAS, ImageStore
from hostd.fs.tree import differences
from hostd.ids import ImageId
from tests.integration.images.conftest import run


@pytest.fixture
def logged_in(registry, tmp_path):
    """The environment of a user after docker login."""
    auth = base64.b64encode(b"lab:secret").decode()
    (tmp_path / "config.json").write_text(json.dumps({"auths": {registry.address: {"auth": auth}}}))
    return {"DOCKER_CONFIG": str(tmp_path)}


@pytest.fixture(scope="module")
def reference(registry, layout):
    """The image in the registry."""
    name = f"{registry.address}/lab/tools:v1"
    registry.skopeo("copy", f"oci:{layout}:v1", f"docker://{name}")
    return name


@pytest.fixture
def short_dir():
    """Podman takes 50 characters at most."""
    with tempfile.TemporaryDirectory(prefix="hostd-p", dir="/run") as path:
        yield path


def hostctl(daemon, *args, **more):
    done = daemon.hostctl(*args, **more)
    assert done.returncode == 0, done.stderr
    return done.stdout


def contents(tree):
    return {path: (node.digest, node.inline, node.target) for path, node in tree.walk()}


def tree_of(daemon, image):
    store = ImageStore(CAS(daemon.data_dir / "cas"), daemon.data_dir / "images")
    return store.tree(ImageId(image))


def test_pulled_image_runs_and_goes_back(daemon, registry, reference, logged_in):
    refused = daemon.hostctl("image", "pull", reference)
    assert refused.returncode == 4, refused.stderr
    image = hostctl(daemon, "image", "pull", reference, env=logged_in).split()[0]
    said = hostctl(daemon, "shell", reference, "-c", 'cat motd.link; echo "$GREETING"; ls -d /bin')
    assert said == "hello\nhi there\n/bin\n"

    target = f"{registry.address}/lab/pushed:v2"
    for kind in ("gzip", "zstd"):
        hostctl(daemon, "image", "push", image, target, "--compression", kind, env=logged_in)
        found = json.loads(registry.skopeo("inspect", f"docker://{target}"))
        assert found["Env"] == ["GREETING=hi there"]
    again = hostctl(daemon, "image", "pull", target, env=logged_in).split()[0]
    assert again == image


def test_a_secret_opens_the_registry(daemon, reference, tmp_path):
    (tmp_path / "private.py").write_text(
        "import hostd\n"
        f"login = hostd.Secret.from_dict({{'REGISTRY_USERNAME': 'lab', 'REGISTRY_PASSWORD': 'secret'}})\n"
        f"image = hostd.Image.from_registry({reference!r}, secret=login).run_commands('echo private > /private')\n"
        "app = hostd.App('private')\n@app.function(image=image)\ndef f(): ...\n"
    )
    image = hostctl(daemon, "build", str(tmp_path / "private.py")).split()[0]
    assert hostctl(daemon, "shell", image, "-c", "cat /private") == "private\n"


def test_dockerfile_begins_with_an_image_of_the_registry(daemon, reference, logged_in, tmp_path):
    (tmp_path / "Dockerfile").write_text(
        f"FROM {reference} AS base\nRUN echo built > /made\n"
        f"FROM scratch\nCOPY --from=base /made /\nCOPY --from={reference} /etc/motd /\n"
    )
    image = hostctl(daemon, "build", str(tmp_path), env=logged_in).split()[0]
    found = {path: node.inline for path, node in tree_of(daemon, image).walk() if node.inline}
    assert found == {b"/made": b"built\n", b"/motd": b"hello\n"}


def test_exported_image_is_taken_by_skopeo_and_runs_under_podman(
    daemon, layout, tmp_path, short_dir
):
    hostctl(daemon, "image", "import", str(layout), "--name", "tools")
    (tmp_path / "Dockerfile").write_text("FROM tools\nRUN echo more > /etc/more; ls /bin > /list\n")
    hostctl(daemon, "build", str(tmp_path), "--name", "more")
    archive = tmp_path / "more.tar"
    hostctl(daemon, "image", "export", "more", str(archive))

    for form in ("docker-archive", "oci-archive"):
        found = json.loads(run("skopeo", "inspect", f"{form}:{archive}"))
        assert len(found["Layers"]) == 2, "the base is a layer of its own"
    podman = ["podman", f"--root={tmp_path}/root", f"--runroot={short_dir}", "--runtime=runc"]
    podman += ["--storage-driver=vfs", "--cgroup-manager=cgroupfs", "--events-backend=none"]
    run(*podman, "load", "-i", str(archive))
    limits = ["--ulimit=nofile=1000:1000", "--ulimit=nproc=1000:1000", "--network=none"]
    said = run(*podman, "run", "--rm", *limits, "more", "/bin/cat", "/etc/motd.link", "/etc/more")
    assert said == "hello\nmore\n"


def test_archives_of_all_kinds_are_the_same_image(daemon, layout, files, tmp_path):
    """docker save's old and new form, an OCI archive, a directory, a compressed stream."""
    run("skopeo", "copy", f"oci:{layout}:v1", f"docker-archive:{tmp_path}/docker.tar:x:1")
    run("skopeo", "copy", f"oci:{layout}:v1", f"oci-archive:{tmp_path}/oci.tar")
    run("tar", "-C", str(files), "--zstd", "--format=pax", "-cf", f"{tmp_path}/files.tar.zst", ".")
    sources = [layout, tmp_path / "docker.tar", tmp_path / "oci.tar", files]
    sources.append(tmp_path / "files.tar.zst")
    images = [hostctl(daemon, "image", "import", str(path)).split()[0] for path in sources]
    assert images[0] == images[1] == images[2]
    assert differences(*(tree_of(daemon, image) for image in images[3:])) == []
    assert contents(tree_of(daemon, images[0])) == contents(tree_of(daemon, images[3]))


def test_layout_that_tar_packed_as_a_directory_is_an_image_unless_told(daemon, layout, tmp_path):
    run("tar", "-C", str(layout), "-czf", f"{tmp_path}/layout.tgz", ".")
    image = hostctl(daemon, "image", "import", f"{tmp_path}/layout.tgz").split()[0]
    assert image == hostctl(daemon, "image", "import", str(layout)).split()[0]
    files = hostctl(daemon, "image", "import", f"{tmp_path}/layout.tgz", "--files").split()[0]
    assert tree_of(daemon, files).lookup(b"/index.json") is not None


def test_large_bill_of_materials_beside_an_image_is_passed_over(daemon, layout, tmp_path):
    copy = shutil.copytree(layout, tmp_path / "oci")
    text = json.dumps({"packages": "x" * MANIFEST_BYTES_MAX}).encode()
    (copy / "blobs/sha256" / hashlib.sha256(text).hexdigest()).write_bytes(text)
    with_it, without = (hostctl(daemon, "image", "import", str(each)) for each in (copy, layout))
    assert with_it.split()[0] == without.split()[0]


def test_ranges_of_ports_are_exported_one_by_one(daemon, tmp_path):
    (tmp_path / "Dockerfile").write_text("FROM scratch\nCOPY Dockerfile /\nEXPOSE 80-81/UDP 9\n")
    hostctl(daemon, "build", str(tmp_path), "--name", "ports")
    hostctl(daemon, "image", "export", "ports", str(tmp_path / "out.tar"))
    found = json.loads(run("skopeo", "inspect", "--config", f"docker-archive:{tmp_path}/out.tar"))
    assert sorted(found["config"]["ExposedPorts"]) == ["80/udp", "81/udp", "9/tcp"]


def test_docker_archive_with_a_changed_file_is_refused(daemon, layout, tmp_path):
    archive = tmp_path / "docker.tar"
    run("skopeo", "copy", f"oci:{layout}:v1", f"docker-archive:{archive}:x:1")
    archive.write_bytes(archive.read_bytes().replace(b"hello\n", b"jello\n"))
    refused = daemon.hostctl("image", "import", str(archive))
    assert refused.returncode == 2
    assert "archive is damaged: layer" in refused.stderr


def test_files_that_are_cut_off_between_two_members_are_refused(daemon, files, tmp_path):
    archive = tmp_path / "cut.tar"
    run("tar", "-C", str(files), "--format=ustar", "-cf", str(archive), "etc/motd", "bin")
    archive.write_bytes(archive.read_bytes()[:1024])  # The header and the data of the first.
    refused = daemon.hostctl("image", "import", str(archive))
    assert refused.returncode == 2
    assert "archive is cut off" in refused.stderr


def test_nothing_on_standard_input_takes_no_name_away(daemon, files):
    image = hostctl(daemon, "image", "import", str(files), "--name", "kept").split()[0]
    refused = daemon.hostctl("image", "import", "-", "--name", "kept", input="")
    assert (refused.returncode, refused.stderr.splitlines()[0]) == (2, "error: archive is empty")
    assert json.loads(hostctl(daemon, "image", "show", "kept", "-o", "json"))["id"] == image


@pytest.mark.parametrize(("given", "asked"), [("one", "one:latest"), ("two:latest", "two")])
def test_tag_latest_may_be_left_out(daemon, files, tmp_path, given, asked):
    image = hostctl(daemon, "image", "import", str(files), "--name", given).split()[0]
    assert build(daemon, tmp_path, f"FROM {asked}\n") == image


def test_files_alone_are_a_plain_archive(daemon, files, tmp_path):
    image = hostctl(daemon, "image", "import", str(files)).split()[0]
    hostctl(daemon, "image", "export", image, str(tmp_path / "files.tar"), "--files")
    run("tar", "-C", str(tmp_path), "--one-top-level=out", "-xf", str(tmp_path / "files.tar"))
    assert (tmp_path / "out/etc/motd.link").read_text() == "hello\n"
    assert stat.S_IMODE((tmp_path / "out/bin/sh").stat().st_mode) == 0o755


def test_onbuild_of_a_base_finds_files_that_the_dockerfile_does_not_name(daemon, tmp_path):
    for name, text in {
        "base": "FROM scratch\nONBUILD COPY . /app",
        "mine": "FROM the-base",
    }.items():
        (tmp_path / name).mkdir()
        (tmp_path / name / "Dockerfile").write_text(text)
    (tmp_path / "mine/main.py").write_text("print()")
    hostctl(daemon, "build", str(tmp_path / "base"), "--name", "the-base")
    image = hostctl(daemon, "build", str(tmp_path / "mine")).split()[0]
    assert b"/app/main.py" in dict(tree_of(daemon, image).walk())


def test_overlap_is_exact_and_drawn(daemon, files, tmp_path):
    (tmp_path / "Dockerfile").write_text("FROM files\nCOPY own /\n")
    (tmp_path / "own").write_bytes(b"x" * 5000)
    hostctl(daemon, "image", "import", str(files), "--name", "files")
    hostctl(daemon, "build", str(tmp_path), "--name", "larger")
    drawing = tmp_path / "overlap.svg"
    reply = json.loads(
        hostctl(daemon, "image", "overlap", "files", "larger", "--svg", str(drawing), "-o", "json")
    )
    shared, own = reply["parts"]
    assert (shared["images"], own) == ([0, 1], {"images": [1], "files": 1, "size_bytes": 5000})
    assert "larger" in drawing.read_text()


def test_hostile_archive_is_a_typed_error(daemon, tmp_path):
    (tmp_path / "evil").write_text("x")
    run(
        "tar",
        "-C",
        str(tmp_path),
        "-P",
        "--transform=s,^,../../,",
        "-cf",
        f"{tmp_path}/e.tar",
        "evil",
    )
    refused = daemon.hostctl("image", "import", str(tmp_path / "e.tar"))
    assert refused.returncode == 2
    assert "a path with .. in it" in refused.stderr


def build(daemon, folder, text, *options):
    folder.mkdir(exist_ok=True)
    (folder / "Dockerfile").write_text(text)
    return hostctl(daemon, "build", str(folder), *options).split()[0]


def test_export_holds_nothing_of_an_image_that_was_made_in_the_same_words(daemon, tmp_path):
    for project in ("mine", "theirs"):
        (tmp_path / project).mkdir()
        (tmp_path / project / "code").write_text(f"code of {project}")
    build(daemon, tmp_path / "theirs", "FROM scratch\nCOPY code /\n")
    mine = build(daemon, tmp_path / "mine", "FROM scratch\nCOPY code /\nCOPY code /again\n")
    hostctl(daemon, "image", "export", mine, str(tmp_path / "mine.tar"))
    assert b"code of mine" in (tmp_path / "mine.tar").read_bytes()
    assert b"code of theirs" not in (tmp_path / "mine.tar").read_bytes()


@pytest.mark.parametrize("ending", ["rm /token", "echo other > /token", "rm -r /d"])
def test_an_export_lacks_what_a_later_step_has_deleted(daemon, files, tmp_path, ending):
    hostctl(daemon, "image", "import", str(files), "--name", "steps")
    (tmp_path / "c").mkdir()
    (tmp_path / "c/token").write_text("the secret token")
    shutil.copy(shutil.which("rm"), tmp_path / "c")
    place = "/d/token" if "/d" in ending else "/token"
    text = f"FROM steps\nCOPY rm /bin/\nCOPY token {place}\nRUN echo kept > /b\nRUN {ending}\n"
    hostctl(daemon, "image", "export", build(daemon, tmp_path / "c", text), str(tmp_path / "x.tar"))
    assert b"the secret token" not in (tmp_path / "x.tar").read_bytes()
    image = hostctl(daemon, "image", "import", str(tmp_path / "x.tar")).split()[0]
    assert hostctl(daemon, "shell", image, "-c", "cat /b").split() == ["kept"]


def test_push_after_a_change_sends_the_steps_from_there_on(
    daemon, registry, files, logged_in, tmp_path
):
    hostctl(daemon, "image", "import", str(files), "--name", "steps")
    target, layers = f"{registry.address}/lab/steps:1", []
    for word in ("old", "new"):
        text = f"FROM steps\nRUN echo 1 > /a\nRUN true\nRUN echo {word} > /b\nENV A=1\n"
        hostctl(daemon, "image", "push", build(daemon, tmp_path / "c", text), target, env=logged_in)
        layers.append(json.loads(registry.skopeo("inspect", f"docker://{target}"))["Layers"])
    assert [old == new for old, new in zip(*layers, strict=True)] == [True, True, False]


def test_name_follows_a_tag_that_moves_there_and_back(
    daemon, registry, layout, logged_in, tmp_path
):
    run("cp", "-a", str(layout), str(tmp_path / "oci"))
    run("umoci", "config", "--image", f"{tmp_path}/oci:v1", "--tag", "v2", "--config.env", "V=2")
    name = f"{registry.address}/lab/moving:latest"
    for tag in ("v1", "v2", "v1"):
        registry.skopeo("copy", f"oci:{tmp_path}/oci:{tag}", f"docker://{name}")
        image = hostctl(daemon, "image", "pull", name, env=logged_in).split()[0]
        assert json.loads(hostctl(daemon, "image", "show", name, "-o", "json"))["id"] == image
