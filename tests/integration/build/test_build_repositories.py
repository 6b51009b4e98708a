"""ADD of a git repository, from a web server that knows git's protocol and from one that does not."""

import http.server
import os
import subprocess
import time

import pytest

from hostd.config import BuildConfig
from hostd.errors import DockerfileError
from hostd.model import Dockerfile
from hostd.pool import budget
from tests.integration.build.test_build_private_mirror import private_addresses, serving
from tests.integration.build.workshop import open_workshop

pytestmark = pytest.mark.anyio
__all__ = ["private_addresses"]


def git(folder, *args, data=None):
    name = ["-c", "user.name=lab", "-c", "user.email=lab@example.org"]
    done = subprocess.run(
        ["git", *name, *args], cwd=folder, input=data, check=True, capture_output=True
    )
    return done.stdout.decode().strip()


@pytest.fixture(scope="module")
def repository(tmp_path_factory):
    """Two commits, a tag on the first; with files that a checkout would act on."""
    work = tmp_path_factory.mktemp("git") / "work"
    (work / "docs").mkdir(parents=True)
    (work / "run.sh").write_text("#!/bin/sh\n")
    (work / "run.sh").chmod(0o755)
    (work / "docs/index.md").write_text("one\n")
    (work / "docs/passwd").symlink_to("/etc/passwd")
    (work / ".gitattributes").write_text("docs export-ignore\n*.sh filter=evil\n")
    git(work, "init", "-q", "-b", "main")
    git(work, "add", ".")
    git(work, "commit", "-qm", "one")
    git(work, "tag", "v1")
    (work / "docs/index.md").write_text("two\n")
    git(work, "commit", "-qam", "two")
    bare = work.parent / "lab.git"
    git(work, "clone", "-q", "--bare", str(work), str(bare))
    git(bare, "update-server-info")
    return bare


def handler(repository):
    class Server(http.server.SimpleHTTPRequestHandler):
        """/smart/lab.git by git's own program, /plain/lab.git as files."""

        def __init__(self, *args):
            super().__init__(*args, directory=str(repository.parent))

        def do_GET(self):
            if self.path.startswith("/smart/"):
                return self.do_POST()
            self.path = self.path.removeprefix("/plain")
            return super().do_GET()

        def do_POST(self):
            path, _, query = self.path.removeprefix("/smart").partition("?")
            size = int(self.headers.get("Content-Length", 0))
            environ = {
                "PATH": os.environ["PATH"], "GIT_PROJECT_ROOT": str(repository.parent),
                "GIT_HTTP_EXPORT_ALL": "1", "PATH_INFO": path, "QUERY_STRING": query,
                "REQUEST_METHOD": self.command, "CONTENT_LENGTH": str(size),
                "CONTENT_TYPE": self.headers.get("Content-Type", ""),
                "HTTP_CONTENT_ENCODING": self.headers.get("Content-Encoding", ""),
                "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
            }  # fmt: skip
            done = subprocess.run(
                ["git", "http-backend"], env=environ, input=self.rfile.read(size),
                capture_output=True, check=True,
            )  # fmt: skip
            self.wfile.write(b"HTTP/1.0 200 OK\r\n" + done.stdout)

        def log_message(self, *args):
            pass

    return Server


async def test_repositories_come_without_a_checkout(private_addresses, repository, tmp_path):
    own, other = private_addresses
    served = handler(repository)
    with serving(own, served) as opened, serving(other, served) as closed:
        env = {"PIP_INDEX_URL": f"{opened}/simple"}
        async with open_workshop(tmp_path / "data", BuildConfig(env=env)) as workshop:

            async def added(source, *, flags="", way="smart"):
                return await workshop.dockerfile(
                    f"FROM scratch\nADD {flags} {opened}/{way}/lab.git{source} /src/\n"
                )

            began_ns = time.time_ns()
            image = await added("")
            assert workshop.images.tree(image).lookup(b"/src/run.sh").mtime_ns >= began_ns
            assert workshop.read(image, "/src/docs/index.md") == b"two\n"
            assert workshop.stat(image, "/src/run.sh")[0] == 0o100755
            assert workshop.images.tree(image).lookup(b"/src/docs/passwd").target == b"/etc/passwd"
            assert not workshop.has(image, "/src/.git")
            assert await added("", way="plain") == image
            commit = git(repository, "rev-parse", "v1")
            for ref in ("v1", commit, commit[:9]):
                tagged = await added(f"#{ref}:docs", flags="--exclude=passwd")
                assert workshop.read(tagged, "/src/index.md") == b"one\n"
                assert not workshop.has(tagged, "/src/passwd")
            kept = await added("#main", flags="--keep-git-dir")
            head = workshop.read(kept, "/src/.git/HEAD").decode().strip()
            assert head == git(repository, "rev-parse", "main")
            for source, problem in (
                (f"{opened}/smart/lab.git#none", "none"),
                (f"{opened}/smart/lab.git#v1:nowhere", "nowhere is no directory of"),
                (f"{opened}/smart/lab.git#--upload-pack=x", "--upload-pack=x"),
                (f"{closed}/smart/lab.git", "private address"),
            ):
                error = await workshop.failure(Dockerfile(text=f"FROM scratch\nADD {source} /s/\n"))
                assert isinstance(error, DockerfileError)
                assert problem in error.text


async def test_a_tiny_repository_with_a_million_names_is_refused(
    private_addresses, tmp_path, monkeypatch
):
    monkeypatch.setattr(budget, "task_bytes_max", lambda: 8 << 20)
    (bare := tmp_path / "served" / "lab.git").mkdir(parents=True)
    git(bare, "init", "-q", "--bare", "-b", "main")
    entry = f"100644 blob {git(bare, 'hash-object', '-w', os.devnull)}"
    for _ in range(6):
        listing = "".join(f"{entry}\t{number}\n" for number in range(10))
        tree = git(bare, "mktree", data=listing.encode())
        entry = f"040000 tree {tree}"
    git(bare, "update-ref", "refs/heads/main", git(bare, "commit-tree", "-m", "many", tree))
    with serving(private_addresses[0], handler(bare)) as address:
        config = BuildConfig(env={"PIP_INDEX_URL": f"{address}/simple"})
        async with open_workshop(tmp_path / "data", config) as workshop:
            with pytest.raises(DockerfileError, match="more than 4,934"):
                await workshop.dockerfile(f"FROM scratch\nADD {address}/smart/lab.git /src/\n")
