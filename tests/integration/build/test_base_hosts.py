"""The base image and apt steps on hosts that are no Debian, and with mirrors of their own."""

import contextlib
import hashlib
import http.server
import os
import shutil
import subprocess
import sys

import pytest
import zstandard

from hostd.build import base
from hostd.build.resolution import Bases
from hostd.build.site import gather
from hostd.config import BuildConfig
from hostd.fs import CAS, ImageStore
from hostd.ids import ImageId
from hostd.model import From, Run
from scripts.base_image import write_base_image
from tests.base_image import base_image_file, site_of_this_machine
from tests.daemon_process import ROOT, DaemonProcess
from tests.integration.build.test_build_private_mirror import serving
from tests.integration.build.workshop import open_workshop
from tests.kept import kept

DEBIAN = From(image="debian_slim")
RELEASE = "4e35cd1"
UBUNTU_SOURCES = """\
Types: deb
URIs: http://archive.ubuntu.invalid/ubuntu/
Suites: noble noble-updates noble-backports
Components: main restricted universe multiverse
Signed-By: /usr/share/keyrings/ubuntu-archive-keyring.gpg
"""
# The compilers are two thirds of mmdebstrap's time, and are tested with this machine's base image.
DAEMON_WITHOUT_COMPILERS = """
from hostd import daemon
from hostd.build import base
base.PACKAGES = ("ca-certificates", "python3", "python-is-python3")
daemon.main()
"""
APT_APP = """
import subprocess
import hostd

app = hostd.App("apt")

@app.function(image=hostd.Image.debian_slim().apt_install("bc"))
def multiply():
    return subprocess.run("bc", input="6*7\\n", text=True, capture_output=True).stdout

@app.local_entrypoint()
def main():
    print("bc says", multiply.remote())
"""


@pytest.mark.timeout(600)
@pytest.mark.long
def test_host_with_ubuntus_sources_and_no_bundle_runs_the_main_job_and_an_apt_step(tmp_path):
    etc_apt = tmp_path / "apt"
    shutil.copytree("/etc/apt/apt.conf.d", etc_apt / "apt.conf.d")
    for name in ("sources.list.d", "trusted.gpg.d"):
        (etc_apt / name).mkdir()
    (etc_apt / "sources.list.d/ubuntu.sources").write_text(UBUNTU_SOURCES)
    (tmp_path / "apt_app.py").write_text(APT_APP)
    daemon = DaemonProcess(tmp_path / "data")
    cover = f'mount --bind {etc_apt} /etc/apt && exec "$@"'
    daemon.prefix = ["unshare", "--mount", "sh", "-c", cover, "sh"]
    daemon.program = [sys.executable, "-c", DAEMON_WITHOUT_COMPILERS]
    with daemon:
        hello = daemon.hostctl("run", str(ROOT / "examples/hello.py"), timeout_s=400)
        assert "many: [0, 1, 4, 9, 16]" in hello.stdout, hello.stderr
        apt = daemon.hostctl("run", str(tmp_path / "apt_app.py"))
        assert "bc says 42" in apt.stdout, apt.stderr


def use_host(monkeypatch, root):
    """Builds read the settings of a host with this root, and this machine's way to the network."""
    own = site_of_this_machine()
    dump = "".join(f'{name} "{value}";\n' for name, value in own.apt_options)
    proxies = {name: value for name, value in own.env.items() if name.lower().endswith("_proxy")}
    site = gather(
        BuildConfig(), suite=base.SUITE, environ=proxies, home=root, root=root, apt_dump=dump
    )
    monkeypatch.setattr(Bases, "_read_site", lambda self: site)


@pytest.mark.anyio
@pytest.mark.long
async def test_host_with_only_the_bundle_gets_the_same_image_and_installs_without_an_update(
    tmp_path, monkeypatch
):
    archive = tmp_path / "prefix/share/hostd/base-image.tar.zst"
    archive.parent.mkdir(parents=True)
    archive.symlink_to(base_image_file())
    async with open_workshop(tmp_path / "data", BuildConfig()) as workshop:
        await workshop.builder._layers.forget(workshop.base)
        use_host(monkeypatch, tmp_path / "empty")
        monkeypatch.setattr("sys.prefix", str(tmp_path / "prefix"))
        monkeypatch.setattr("hostd.build.debian.mmdebstrap.is_installed", lambda: False)
        events = await workshop.events(DEBIAN)
        assert any(str(archive) in (event.text or "") for event in events)
        assert events[-1].image_id == workshop.base
        image = await workshop.build(DEBIAN, Run(command="apt-get install -y bc"))
        assert workshop.has(image, "/usr/bin/bc")


def make_archive(archive):
    """A Debian archive with one package, ``lab-probe``."""
    package = archive / "package"
    (package / "DEBIAN").mkdir(parents=True)
    control = (
        "Package: lab-probe\nVersion: 1+lab~1\nArchitecture: all\nMaintainer: x\nDescription: x\n"
    )
    (package / "DEBIAN/control").write_text(control)
    (package / "lab-probe").write_text("installed")
    deb = archive / "lab-probe_1+lab~1_all.deb"
    subprocess.run(["dpkg-deb", "-b", package, deb], check=True, capture_output=True)
    data = deb.read_bytes()
    entry = f"Filename: {deb.name}\nSize: {len(data)}\nSHA256: {hashlib.sha256(data).hexdigest()}\n"
    architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
    packages = archive / f"dists/bookworm/main/binary-{architecture}/Packages"
    packages.parent.mkdir(parents=True)
    packages.write_text(control + entry)


@pytest.mark.anyio
@pytest.mark.long
async def test_package_of_the_sites_file_of_mirrors_installs_without_an_update(
    tmp_path, monkeypatch
):
    archive, root = tmp_path / "private-mirror/debian", tmp_path / "host"
    make_archive(archive)
    (root / "etc/apt").mkdir(parents=True)
    (root / "etc/apt/mirrors.list").write_text(f"file:{archive}\n")
    (root / "etc/apt/sources.list").write_text(
        "deb [trusted=yes] mirror+file:/etc/apt/mirrors.list bookworm main\n"
    )
    async with open_workshop(tmp_path / "data", BuildConfig()) as workshop:
        use_host(monkeypatch, root)
        for before in ("true", "rm -rf /var/lib/apt/lists/*", "apt-get update"):
            for install in ("apt-get -y install lab-probe", "apt install -y lab-probe"):
                image = await workshop.build(DEBIAN, Run(command=f"{before} && {install}"))
                assert workshop.read(image, "/lab-probe") == b"installed"
                paths = [path for path, _ in workshop.images.tree(image).walk()]
                assert [path for path in paths if b"private-mirror" in path] == []
        failure = await workshop.failure(DEBIAN, Run(command="apt-get install -y absent"))
        assert failure.fields["exit_code"] == 100


def make_released_base(directory):
    """The store in ``data`` and the id of the base image, made by the release's own code."""
    source = directory / "source"
    source.mkdir()
    files = subprocess.run(["git", "archive", RELEASE], cwd=ROOT, capture_output=True, check=True)
    subprocess.run(["tar", "-x"], cwd=source, input=files.stdout, check=True)
    script = (
        "from pathlib import Path; from tests.base_image import copy_base_image\n"
        "Path('../id').write_text(copy_base_image(Path('../data'))[1])"
    )
    env = {**os.environ, "HOSTD_TEST_CACHE": str(directory / "cache"), "PYTHONPATH": str(source)}
    subprocess.run([sys.executable, "-c", script], cwd=source, env=env, check=True)


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.anyio
async def test_apt_steps_work_on_the_base_image_of_the_release(tmp_path, monkeypatch):
    released = kept("released-base", RELEASE, make_released_base)
    old = ImageId((released / "id").read_text())
    async with open_workshop(tmp_path / "data", BuildConfig()) as workshop:
        with contextlib.closing(CAS(released / "data/cas")) as cas:
            images = ImageStore(cas, released / "data/images")
            for blob in images.blobs(old):
                workshop.cas.put_bytes(cas.read(blob), sync=False)
            workshop.images.adopt(old, images.text(old))
        await workshop.builder._layers.record(old, (), owner="")
        assert not workshop.has(old, "/usr/bin/gcc")
        steps = From(image=old), Run(command="apt-get update && apt-get install -y bc")
        assert workshop.has(await workshop.build(*steps), "/usr/bin/bc")
        use_host(monkeypatch, tmp_path / "host-without-apt")
        monkeypatch.setattr("hostd.build.resolution.SITE_AGE_S", 0)
        assert workshop.has(await workshop.build(*steps, force=True), "/usr/bin/bc")


class PrivateMirror(http.server.BaseHTTPRequestHandler):
    """Wants a password, and then leads to the mirror of this machine."""

    def do_GET(self):
        is_allowed = self.headers["Authorization"] == "Basic bGFiOmx1cmtpbmctd29yZA=="
        upstream = next(each for each in site_of_this_machine().sources if each.suite == base.SUITE)
        self.send_response(302 if is_allowed else 401)
        path = self.path.removeprefix("/lurking-mirror")
        self.send_header("Location", upstream.addresses[0].rstrip("/") + path)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *args):
        pass


@pytest.mark.long
@pytest.mark.timeout(900)
def test_file_for_the_bundle_has_lists_but_not_the_mirror_or_its_password(tmp_path, monkeypatch):
    monkeypatch.setattr(base, "PACKAGES", ("ca-certificates",))
    with serving("127.0.0.1", PrivateMirror) as address:
        mirror = address.replace("//", "//lab:lurking-word@") + "/lurking-mirror"
        (tmp_path / "lurking.list").write_text(f"{mirror}\n")
        lines = [
            f"deb {mirror} {base.SUITE}-updates main",
            f"deb mirror+file:{tmp_path}/lurking.list {base.SUITE} main",
        ]
        write_base_image(tmp_path / "base.tar.zst", mirror="\n".join(lines))
    with zstandard.open(tmp_path / "base.tar.zst") as file:
        archive = file.read()
    for secret in ("lurking-", "lurking.list", address[len("http://") :], str(tmp_path)):
        assert archive.find(secret.encode()) == -1, secret
    for suite in (base.SUITE, f"{base.SUITE}-updates"):
        assert archive.find(f"_debian_dists_{suite}_main_binary-".encode()) > 0
