"""Dockerfiles that are edited and built again make the same files as under Docker's BuildKit."""

import os
import shutil
import stat
import subprocess
import tarfile
import textwrap
import time

import pytest

from tests.integration.images.conftest import run
from tests.small_rootfs import GROUP, PASSWD, put_program
from tests.support.docker_builder import docker_engine
from tests.support.edited_dockerfiles import FILES, STORIES

pytestmark = pytest.mark.long

MEANT_DIFFERENCES = {
    ("times-of-directories", 2): (
        ["seen"],
        "A directory keeps its own time. BuildKit gives it the time of its last transfer.",
    ),
    ("new-command-after-a-cached-copy", 2): (
        ["table.out"],
        "A command sees the present times, as make does. BuildKit's cached COPY has the first ones.",
    ),
    ("reverted-edit-and-a-new-command", 3): (
        ["result/a.out", "src/a.in"],
        "A reverted source counts as new beside a cache mount. BuildKit keeps the edit's product.",
    ),
    ("arguments-in-one-line", 1): (
        ["seen"],
        "A default sees the names to its left, as in later BuildKits than Debian 13's 0.13.",
    ),
}
"""For a story and the number of one of its builds: the paths that differ, and why.

The times of directories and links in the finished image are not compared.
"""
PROGRAMS = "make cp mv rm ln mkdir touch chmod chown stat tee wc id true"


@pytest.fixture(scope="module")
def docker(daemon, files, tmp_path_factory):
    """Runs it. Its engine and the daemon have the same image ``base``."""
    top = tmp_path_factory.mktemp("docker")
    root = shutil.copytree(files, top / "files", symlinks=True)
    for name in PROGRAMS.split():
        put_program(name, root)
    (root / "etc/passwd").write_text(PASSWD)
    (root / "etc/group").write_text(GROUP)
    for name in ("tmp", "ran", "dev", "proc", "sys", "run"):
        (root / name).mkdir()
    (root / "tmp").chmod(0o1777)
    run("tar", "-C", str(root), "-cf", f"{top}/base.tar", ".")
    succeeded(daemon.hostctl("image", "import", str(root), "--name", "base"))
    with docker_engine() as call:
        succeeded(call("import", top / "base.tar", "base"))
        yield call


def succeeded(done):
    assert done.returncode == 0, done.stderr
    return done.stdout


class Observer:
    """Describes the images that one builder makes in one story."""

    def __init__(self):
        self._began_s = time.time() - 3_600
        self._first_seen = {}

    def facts(self, path, build):
        """Return what can be compared of each name in an archive."""
        with tarfile.open(path) as archive:
            members = {os.path.normpath(each.name): each for each in archive}
            members.pop(".", None)
            links = {}
            for name, member in members.items():
                first = os.path.normpath(member.linkname) if member.islnk() else name
                links.setdefault(first, []).append(name)
            found = {}
            for first, names in links.items():
                facts = self._of_member(archive, members[first], first, build)
                found |= {name: {**facts, "names": sorted(names)} for name in names}
        return found

    def _of_member(self, archive, member, name, build):
        facts = {"mode": oct(stat.S_IMODE(member.mode)), "owner": (member.uid, member.gid)}
        facts |= {"type": member.type, "target": member.linkname}
        if member.isfile():
            content = archive.extractfile(member).read()
            if name.startswith("ran/"):
                content = f"build {self._first_seen.setdefault(content, build)}"
            facts["content"] = content if len(content) < 4_096 else hash(content)
            # The builders run one after the other, so only earlier times can be equal.
            facts["time"] = int(member.mtime) if member.mtime < self._began_s else "recent"
        return facts


@pytest.mark.parametrize("name", STORIES)
def test_each_build_makes_the_same_files(daemon, docker, tmp_path, name):
    # BuildKit sends only the changes of a context whose name it knows.
    story, context = STORIES[name], tmp_path / name
    context.mkdir()
    # No story must find the layers of another, which have the times of that one's files.
    head = f"FROM base AS first\nWORKDIR /story/{name}\nWORKDIR /\n"
    (context / "Dockerfile").write_text(head + textwrap.dedent(story.text))
    own, other = Observer(), Observer()
    for build, edit in enumerate((FILES, *story.edits), 1):
        subprocess.run(["sh", "-ec", edit], cwd=context, check=True, timeout=60)
        more = (tmp_path / "options").read_text().split() if (tmp_path / "options").exists() else ()
        options = [each.replace("src=", f"src={context}/") for each in (*story.options, *more)]

        said = succeeded(daemon.hostctl("-q", "build", str(context), *options))
        archive = tmp_path / f"{build}.tar"
        succeeded(daemon.hostctl("image", "export", said.split()[-1], str(archive), "--files"))
        ours = own.facts(archive, build)

        # The host of this engine is an empty network namespace.
        output = f"--output=type=tar,dest={archive}"
        succeeded(docker("buildx", "build", "--network=host", output, *options, context))
        theirs = other.facts(archive, build)

        differences = {
            path: (ours.get(path), theirs.get(path))
            for path in ours.keys() | theirs.keys()
            if ours.get(path) != theirs.get(path)
        }
        meant, _ = MEANT_DIFFERENCES.get((name, build), ((), ""))
        assert sorted(differences) == sorted(meant), f"build {build}: {differences}"
