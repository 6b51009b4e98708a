"""A directory whose image is replaced while programs use it, served by a real hostd-fs."""

import asyncio
import contextlib
import os
import signal
from subprocess import PIPE, Popen

import pytest
from blake3 import blake3

from hostd.fs import CAS, DirectorySource, Tree
from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.fs.ownership import Owner
from hostd.fs.tree import Piece, blob_file, directory, small_file
from hostd.fs.versions.patching import save_with_pieces
from hostd.ids import digest
from hostd.model import ImageConfig
from tests.cluster.lab import wait_for


class Shown:
    """A changing directory whose content lies on another host."""

    def __init__(self, host, far, fs, changing):
        self.host = host
        self.far = far
        self.fs = fs
        self.changing = changing
        self.run = changing.path / "run"

    def file(self, *parts):
        data = b"".join(parts)
        if len(data) <= 1024:
            return small_file(data)
        pieces = tuple(Piece(len(each), self.far.put_bytes(each)) for each in parts)
        name = digest(blake3(data).hexdigest())
        if len(data) >= BIG_BLOB_MIN:  # A manifest brings the hashes of its chunks along.
            self.host.images.chunks.of(self.host.cas.put_bytes(data))
            self.host.cas.path(name).unlink()
        return blob_file(name, len(data), pieces=pieces if parts[1:] else ())

    def show(self, **files):
        run = directory(children={name.encode(): node for name, node in files.items()})
        images = self.host.images
        image = save_with_pieces(images, Tree(directory(children={b"run": run})), ImageConfig())
        self.changing.show(image, images.manifest(image))

    def replace_server(self):
        old = self.fs.statistics().server.pid
        os.statvfs(self.changing.path)  # The requests before this one have been read.
        os.kill(old, signal.SIGKILL)
        wait_for("a new one", lambda: self.fs.statistics().server.pid not in (old, None))


@pytest.fixture
def use(host, tmp_path):
    """Run a story in a thread, because its reads wait for the service's loop."""

    async def run(story):
        with contextlib.closing(CAS(tmp_path / "far")) as far:
            async with host.running("fuse", sources=[DirectorySource(far.objects)]) as fs:
                changing = await fs.changing_directory("desk", Owner(1234, 1234))
                changing.create()
                await asyncio.to_thread(story, Shown(host, far, fs, changing))

    return lambda story: asyncio.run(run(story))


def test_only_a_read_fetches_and_only_what_it_reads(use, host):
    def story(shown):
        first, last = os.urandom(1 << 20), os.urandom(8_192)
        log = shown.file(first, last)
        weights = shown.file(os.urandom(5_000))
        shown.show(log=log, weights=weights)
        assert {e.name: e.stat().st_uid for e in shown.run.iterdir()} == {
            "log": 1234,
            "weights": 1234,
        }
        with (shown.run / "log").open("rb") as file:
            assert os.pread(file.fileno(), 9_000, len(first)) == last
            assert [host.cas.has(e.digest) for e in (weights, *log.pieces)] == [False, False, True]
            assert file.read() == first + last

    use(story)


def test_an_open_file_follows_what_is_appended(use):
    def story(shown):
        one, two, three = (os.urandom(size) for size in (100, 5_000, 2_000))
        shown.show(log=shown.file(one))
        with (shown.run / "log").open("rb", buffering=0) as file:
            assert file.read() == one
            shown.show(log=shown.file(one + two))
            assert wait_for("more bytes", file.read) == two
            shown.show(log=shown.file(one + two, three))
            assert os.path.samestat((shown.run / "log").stat(), os.fstat(file.fileno()))
            assert file.read() == three

    use(story)


@pytest.mark.parametrize("size", [5_000, pytest.param(BIG_BLOB_MIN, marks=pytest.mark.long)])
def test_an_open_file_keeps_its_bytes_when_it_is_replaced(use, size):
    def story(shown):
        old, new = os.urandom(size), os.urandom(size + 1)
        shown.show(weights=shown.file(old))
        with (shown.run / "weights").open("rb") as file:
            shown.show(weights=shown.file(new))
            assert (shown.run / "weights").read_bytes() == new
            assert file.read() == old

    use(story)


def test_a_listing_that_spans_two_versions_has_each_lasting_name_once(use):
    def story(shown):
        lasting = {f"m{n}": small_file(b"") for n in range(1_500)}
        shown.show(**lasting, **{f"a{n}": small_file(b"") for n in range(500)})
        with os.scandir(shown.run) as entries:
            names = [next(entries).name]
            shown.show(**lasting)
            names += [each.name for each in entries]
        assert sorted(name for name in names if name in lasting) == sorted(lasting)

    use(story)


def test_a_working_directory_and_a_deleted_file_outlast_the_server(use):
    def story(shown):
        data = os.urandom(5_000)
        shown.show(old=shown.file(data))
        script = "exec 3<old; echo; read _; ls; cat <&3"
        with Popen(["sh", "-c", f"cd {shown.run}; {script}"], stdin=PIPE, stdout=PIPE) as shell:
            shell.stdout.readline()
            shown.show(new=small_file(b""))
            shown.replace_server()
            assert shell.communicate(b"\n", timeout=60)[0] == b"new\n" + data

    use(story)
