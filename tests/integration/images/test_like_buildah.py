"""Dockerfiles make the same files and configuration as under buildah.

Only where buildah agrees with BuildKit, which hostd follows.
"""

import hashlib
import json
import os
import shutil
import subprocess
import tarfile

import pytest

from tests.integration.images.conftest import run
from tests.small_rootfs import GROUP, PASSWD, put_program

CONTEXT = """
mkdir -p d/e empty 's p' skipped/x; mkdir -m 777 shared; touch shared/.keep
for f in a.txt b.txt d/c.txt d/e/f.py d/e/f.pyc 's p/q r' skipped/x/y skipped/kept ü; do
    echo "$f" > "$f"
done
chmod 750 d/e; chmod 751 b.txt; ln -s a.txt link; ln -s d dlink; ln -s ../a.txt d/up
tar -czf t.tgz --owner=5 --group=6 d; echo plain | gzip > plain.gz
printf 'skipped\\n!skipped/kept\\n**/*.pyc\\n' > .dockerignore
"""
DOCKERFILES = {
    "context": """
        COPY . /app
        COPY d /x
        COPY ?.txt d/*/*.py relative/
        COPY link /l1
        COPY dlink /l2
        COPY ["s p/q r", "/a b/"]
    """,
    "archives": """
        ADD t.tgz plain.gz /unpacked/
        COPY t.tgz /packed
    """,
    "owners": """
        COPY --chown=ana d /n/m/o
        COPY --chown=1001 a.txt /p/q
        COPY --chown=ana:wheel --chmod=640 a.txt /r
        RUN mkdir -m 700 /x /x/e && chown 5 /x /x/e
        COPY --chown=ana d /x
        USER ana
        WORKDIR /w/x
    """,
    "stages": """
        RUN mkdir -p /o/p/q && echo 1 > /o/p/q/f && chown -R 7:8 /o && chmod 2770 /o/p
        FROM base
        RUN mkdir -p /k/p /real && ln -s /real /link
        COPY --from=0 /o /k
        COPY --from=0 /o/p/q/f /link/
    """,
    "settings": """
        ARG A=1 B
        ENV X=${B:-d} Y=${A:+s} Z="a b" W='$A'
        ENV X=new OLD=$X
        RUN echo $A$X$OLD > /o
        EXPOSE 80 53/udp
        STOPSIGNAL SIGINT
        HEALTHCHECK --interval=5s --retries=2 CMD true
        ENTRYPOINT ["a", "b"]
        CMD c d
    """,
}
SETTINGS = ("Env", "User", "Entrypoint", "Cmd", "ExposedPorts", "StopSignal", "Healthcheck")
MOUNT_POINTS = (".", "dev", "proc", "sys", "run", "etc/hosts", "etc/resolv.conf", "etc/hostname")


def hostctl(daemon, *args):
    done = daemon.hostctl(*map(str, args))
    assert done.returncode == 0, done.stderr


@pytest.fixture(scope="module")
def context(tmp_path_factory):
    folder = tmp_path_factory.mktemp("context")
    subprocess.run(["sh", "-ec", CONTEXT], cwd=folder, check=True)
    return folder


@pytest.fixture(scope="module")
def buildah(daemon, files, tmp_path_factory):
    """Runs it with a store of its own; that and the daemon have the image ``base``."""
    top = tmp_path_factory.mktemp("buildah")
    root = shutil.copytree(files, top / "files", symlinks=True)
    for name in ("mkdir", "ln", "chmod", "chown", "stat"):
        put_program(name, root)
    (root / "etc/passwd").write_text(PASSWD)
    (root / "etc/group").write_text(GROUP)
    (root / "tmp").mkdir()
    hostctl(daemon, "image", "import", root, "--name", "base")
    hostctl(daemon, "image", "export", "base", top / "base.tar")

    def call(*args):
        store = (f"--root={top}/r", f"--runroot={top}/s", "--storage-driver=vfs")
        return run("buildah", *store, *map(str, args)).strip()

    call("pull", f"docker-archive:{top}/base.tar")
    return call


def facts(path):
    """Of each name in an archive, all but its time."""
    found = {}
    with tarfile.open(path) as archive:
        for member in archive:
            content = archive.extractfile(member).read() if member.isfile() else b""
            what = (member.type, member.linkname, hashlib.sha256(content).hexdigest())
            found[os.path.normpath(member.name)] = (oct(member.mode), member.uid, member.gid, *what)
    return {name: fact for name, fact in found.items() if name not in MOUNT_POINTS}


@pytest.mark.long
@pytest.mark.parametrize("name", DOCKERFILES)
def test_image_is_the_same(daemon, buildah, context, tmp_path, name):
    dockerfile, ours, theirs = (tmp_path / each for each in ("Dockerfile", "ours", "theirs"))
    dockerfile.write_text("FROM base" + DOCKERFILES[name])
    hostctl(daemon, "build", context, "-f", dockerfile, "--name", name)
    options = ("--format=docker", "--isolation=chroot", "--pull-never")
    buildah("bud", *options, "-f", dockerfile, "-t", name, context)

    hostctl(daemon, "image", "export", name, ours, "--files")
    root = buildah("mount", buildah("from", name))
    run("tar", "--numeric-owner", "-C", root, "-cf", str(theirs), ".")
    assert facts(ours) == facts(theirs)

    hostctl(daemon, "image", "export", name, ours)
    own = json.loads(run("skopeo", "inspect", "--config", "--raw", f"docker-archive:{ours}"))
    other = json.loads(buildah("inspect", "--type=image", name))["Docker"]
    for key in SETTINGS:
        values = [each["config"].get(key) or None for each in (own, other)]
        own_value, other_value = map(sorted, values) if key == "Env" else values
        assert own_value == other_value, key


@pytest.mark.long
def test_tmpfs_is_one_and_has_its_size(daemon, buildah, context, tmp_path):
    (tmp_path / "Dockerfile").write_text(
        "FROM base\nRUN --mount=type=tmpfs,target=/t,size=1m --mount=source=d,target=/t/d"
        " stat -f -c '%T %b %S' /t > /o && cat /t/d/c.txt >> /o\n"
    )
    hostctl(daemon, "build", context, "-f", tmp_path / "Dockerfile", "--name", "tmpfs")
    said = daemon.hostctl("shell", "tmpfs", "-c", "cat /o; test -e /t || echo gone").stdout
    page = os.sysconf("SC_PAGE_SIZE")
    assert said == f"tmpfs {(1 << 20) // page} {page}\nd/c.txt\ngone\n"


@pytest.mark.long
def test_setuid_bit_of_the_context_is_kept_as_buildkit_does(daemon, buildah, tmp_path):
    """Here buildah differs: it takes the bit away."""
    (tmp_path / "Dockerfile").write_text("FROM base\nCOPY Dockerfile /f\n")
    (tmp_path / "Dockerfile").chmod(0o4751)
    hostctl(daemon, "build", tmp_path, "--name", "setuid")
    assert daemon.hostctl("shell", "setuid", "-c", "stat -c %a /f").stdout == "4751\n"
