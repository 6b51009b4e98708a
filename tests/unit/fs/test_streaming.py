"""Files are read from other holders, checked, and never stored on the host that reads them."""

from __future__ import annotations

import asyncio
import os
import random
from contextlib import closing
from pathlib import Path
from urllib.request import Request, urlopen

import pytest

from hostd.backup.places import Directory, open_place
from hostd.backup.repository import Repository
from hostd.build.packing import pack
from hostd.clock import SystemClock
from hostd.errors import BlobCorruptError, BlobMissingError
from hostd.fs import CAS, DirectorySource, Fetcher, ImageStore, Node, Tree
from hostd.fs.chunks import BIG_BLOB_MIN, CHUNK_BYTES
from hostd.fs.saving.restoring import restore_tree
from hostd.fs.streaming.blocking import BlockingReader
from hostd.fs.streaming.reader import ContentReader
from hostd.fs.tree import Piece, blob_file, directory, facts_of
from hostd.fs.versions.patching import change_of, save_around_pieces, save_with_pieces, view_of
from hostd.ids import digest
from hostd.model import ImageConfig
from tests.fakes.s3 import empty_s3

pytestmark = pytest.mark.anyio


@pytest.fixture
def there(tmp_path: Path) -> CAS:
    return CAS(tmp_path / "there")


@pytest.fixture
def reader(tmp_path: Path, there: CAS) -> ContentReader:
    here = CAS(tmp_path / "here")
    return ContentReader(here, Fetcher(here, [DirectorySource(there.objects)], 60))


def stored(cas: CAS, data: bytes) -> Node:
    return blob_file(cas.put_bytes(data, sync=False), len(data), uid=os.getuid(), gid=os.getgid())


def tree_of(cas: CAS, contents: list[bytes]) -> Tree:
    files = {b"%d" % number: stored(cas, data) for number, data in enumerate(contents)}
    return Tree(directory(children=files, uid=os.getuid(), gid=os.getgid()))


def damage(cas: CAS, data: bytes) -> None:
    path = cas.path(cas.put_bytes(data))
    path.unlink()
    path.write_bytes(data[::-1])


async def test_any_range_of_a_file_in_pieces_is_right(reader: ContentReader, there: CAS) -> None:
    parts = [os.urandom(BIG_BLOB_MIN + 5), os.urandom(3_000)]
    pieces = (*(Piece(len(e), there.put_bytes(e)) for e in parts), Piece(4, None, b"tail"))
    data = b"".join(parts) + b"tail"
    node = blob_file(digest("0" * 64), len(data), pieces=pieces)
    edges = [0, 1, CHUNK_BYTES, CHUNK_BYTES + 1, len(parts[0]), len(data) - 3, len(data) + 1]
    dice = random.Random(1)
    for start, end in (sorted(dice.choices(edges, k=2)) for _ in range(15)):
        assert b"".join([e async for e in reader.file(node, start, end)]) == data[start:end]
    assert list(reader.cas) == []


async def test_an_archive_is_the_same_from_any_host(reader: ContentReader, there: CAS) -> None:
    contents = [os.urandom(2_000) for _ in range(300)]
    tree = tree_of(there, [*contents, *contents[:5], os.urandom(3 << 20)])
    archive = await asyncio.to_thread(b"".join, pack(tree, BlockingReader(reader)))
    assert archive == b"".join(pack(tree, there))
    assert list(reader.cas) == []


async def test_a_home_is_restored_without_a_second_copy(
    reader: ContentReader, there: CAS, tmp_path: Path
) -> None:
    contents = [os.urandom(2_000), os.urandom(3 << 20)]
    tree, home = tree_of(there, contents), tmp_path / "home"
    files = BlockingReader(reader).files_in(tree)
    await asyncio.to_thread(restore_tree, reader.cas, tree, home, files)
    assert [(home / name).read_bytes() for name in "01"] == contents
    assert list(reader.cas) == []


async def test_an_index_is_made_without_its_big_blobs(
    reader: ContentReader, there: CAS, tmp_path: Path
) -> None:
    tree, images = (
        tree_of(there, [os.urandom(BIG_BLOB_MIN)]),
        ImageStore(reader.cas, tmp_path / "a"),
    )
    images.chunks.ask_holder = BlockingReader(reader).chunk_list
    image = await asyncio.to_thread(images.save, tree, ImageConfig())
    assert image == ImageStore(there, tmp_path / "b").save(tree, ImageConfig())
    assert list(reader.cas) == [images.manifest(image).index]


async def test_a_damaged_copy_here_is_passed_over(reader: ContentReader, there: CAS) -> None:
    damage(reader.cas, data := os.urandom(2_000))
    assert [each async for each in reader.file(stored(there, data))] == [data]


async def test_wrong_bytes_of_a_holder_are_never_given(reader: ContentReader, there: CAS) -> None:
    blob = there.put_bytes(data := os.urandom(2_000))
    damage(there, data)
    with pytest.raises(BlobCorruptError):
        await reader.small_blobs({blob: len(data)})


@pytest.mark.parametrize("size", [2_000, 3 << 20])
async def test_a_lost_blob_is_named(reader: ContentReader, size: int) -> None:
    with pytest.raises(BlobMissingError, match="0" * 64):
        await reader.check({digest("0" * 64): size})


async def test_a_backup_keeps_no_stream_that_is_not_its_blob(tmp_path: Path) -> None:
    with closing(Repository("backups", Directory(tmp_path), SystemClock())) as repository:
        with pytest.raises(BlobCorruptError):
            await repository.upload_stream((digest("0" * 64), 5), [b"other"])
        assert await repository.blobs() == {}


@pytest.mark.parametrize("size", [5, 17 << 20])
def test_a_stream_reaches_a_bucket_whole(size: int) -> None:
    data, keys = os.urandom(size), {"AWS_ACCESS_KEY_ID": "dummy", "AWS_SECRET_ACCESS_KEY": "dummy"}
    with empty_s3() as url:
        urlopen(Request(f"{url}/lab", method="PUT")).close()
        place = open_place("s3://lab/backups", url, keys)
        pieces = (data[at : at + 999_999] for at in range(0, size, 999_999))
        place.upload_stream("blob", pieces, size)
        assert place.read("blob", 0, size + 1) == data


def test_a_new_index_leaves_a_large_growing_file_in_its_pieces(there: CAS, tmp_path: Path) -> None:
    images, pieces = (
        ImageStore(there, tmp_path / "a"),
        (Piece(1 << 40, digest("1" * 64)), Piece(1, None, b"x")),
    )
    log = blob_file(digest("2" * 64), (1 << 40) + 1, pieces=pieces)
    root = directory(children={b"logs": directory(0o700, children={b"log": log})})
    image = save_with_pieces(images, Tree(root), ImageConfig())
    change = change_of(view_of(images, image), tree_of(there, [bytes(2_000)]).root)
    assert change.patch is not None
    expected = {path: facts_of(e) for path, e in view_of(images, image, change.patch).tree.walk()}
    new = save_around_pieces(images, image, change, "vo-1")
    assert new is not None
    assert {path: facts_of(e) for path, e in view_of(images, new).tree.walk()} == expected
    assert images.manifest(new).size_bytes == log.size + 2_000
    assert images.tree(images.base_of(new)).lookup(b"/0") is not None
