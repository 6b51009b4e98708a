"""A new image is counted and listed without reading what an earlier one had."""

from contextlib import closing

import pytest

from hostd.errors import BlobMissingError
from hostd.fs import CAS, ImageStore, IndexReader, Tree, blob_file, directory, small_file, symlink
from hostd.fs.reclaim.image_parts import difference
from hostd.ids import digest
from hostd.model import ImageConfig


@pytest.fixture
def images(tmp_path):
    with closing(CAS(tmp_path / "cas")) as cas:
        yield ImageStore(cas, tmp_path / "images")


def package(numbers):
    return directory(children={b"%d" % n: blob_file(digest(f"{n:064x}"), 2_000) for n in numbers})


def save(images, **children):
    root = directory(children={name.encode(): node for name, node in children.items()})
    return images.save(Tree(root), ImageConfig())


def sums(images, image):
    manifest = images.manifest(image)
    return manifest.entries, manifest.size_bytes, manifest.blobs, manifest.xattrs


def test_a_shared_directory_counts_in_each_image_and_a_hard_link_once(images):
    shared = package(range(3))
    assert sums(images, save(images, a=shared)) == (4, 6_000, 3, False)
    small = small_file(b"abc", xattrs={b"user.a": b"b"})
    more = {"linked": shared.children[b"0"], "small": small, "link": symlink(b"a")}
    image = save(images, a=shared, b=package([2, 3]), **more)
    assert sums(images, image) == (10, 10_003, 4, True)


def test_a_directory_that_has_changed_is_counted_again(images):
    changing = package(range(3))
    save(images, a=changing)
    del changing.children[b"0"]
    assert sums(images, save(images, a=changing)) == (3, 4_000, 2, False)


def test_the_blobs_of_a_large_new_image_are_listed_without_a_pass_over_its_index(
    images, monkeypatch
):
    image = save(images, a=package(range(6_000)))
    expected = {name: size for name, size, _ in images.open_index(image).files_with_blobs()}
    monkeypatch.delattr(IndexReader, "files_with_blobs")
    images.blob_sizes(image).clear()
    assert images.blob_sizes(image) == expected
    assert set(images.blobs(image)) == {*expected, images.manifest(image).index}
    assert difference(images, image, None).added.items() > expected.items()


def test_an_image_whose_index_is_gone_has_no_list(images):
    image = save(images, a=package(range(6_000)))
    images.cas.delete(images.manifest(image).index)
    with pytest.raises(BlobMissingError):
        images.blob_sizes(image)
