"""The ways for trees that are too large for the daemon give the same results as the usual ones."""

from functools import partial

import pytest

from hostd.build.layering import changes
from hostd.build.packing import pack
from hostd.errors import InvalidError
from hostd.fs import CAS, ImageStore, Tree, directory, merge_layer
from hostd.fs.tree import blob_file, differences, place, small_file, symlink, whiteout
from hostd.fs.versions.patching import change_of, save_patched, tree_with_pieces, view_of
from hostd.fs.versions.scanned_tree import scanned, with_links
from hostd.fs.volumes import LargeCopyError, with_copies
from hostd.model import ImageConfig
from hostd.runtime.volumes.pooled_change import save_in_pool


@pytest.fixture
def images(tmp_path):
    cas = CAS(tmp_path / "cas")
    yield ImageStore(cas, tmp_path / "images")
    cas.close()


def over(tree, files):
    layer = directory(implicit=True)
    for path, node in files.items():
        place(layer, path.encode(), node)
    return merge_layer(tree, Tree(layer))


def sample(images, *, has_links):
    files = {f"data/{n % 3}/{n}": small_file(b"%d" % n) for n in range(60)}
    files |= {"data/link": symlink(b"0"), "data/empty": directory()}
    files["data/blob"] = blob_file(images.cas.put_bytes(bytes(2_000)), 2_000)
    if has_links:
        files |= {"twin": files["data/blob"], "data/1/twin": files["data/2/2"]}
    return over(Tree(), files)


@pytest.mark.parametrize("has_links", [False, True])
def test_the_pool_copies_as_the_daemon_does(images, has_links):
    plain = images.save(sample(images, has_links=has_links), ImageConfig())
    change = change_of(view_of(images, plain), over(Tree(), {"data/new": small_file(b"n")}).root)
    image = save_patched(images, plain, change, "vo-1")
    edit = partial(with_copies, sources=["data"], target="to/copy", recursive=True, now_ns=5)
    before = tree_with_pieces(images, image)
    expected = merge_layer(before, Tree(edit(before)))
    copied, written = save_in_pool(images, image, edit, "vo-1")
    assert differences(images.open_index(copied).to_tree(), expected) == []
    assert copied == images.save(expected, ImageConfig(), volume="vo-1")
    assert "to/copy/new" in {each.path for each in written}


def test_a_copy_that_the_pool_refuses_raises_its_error(images):
    image = images.save(sample(images, has_links=False), ImageConfig())
    edit = partial(with_copies, sources=["data"], target="copy", recursive=False, now_ns=5)
    with pytest.raises(InvalidError, match="is a directory"):
        save_in_pool(images, image, edit, "vo-1")


def test_a_copy_of_too_many_names_is_left_to_the_pool(images):
    tree = sample(images, has_links=False)
    with pytest.raises(LargeCopyError):
        with_copies(tree, ["data"], "copy", recursive=True, now_ns=5, names_max=60)


def test_scanned_trees_give_the_same_archives_and_layers(images):
    below = sample(images, has_links=True)
    new = small_file(b"new")
    files = {"data/0": whiteout(), "data/1/1": new, "new/1": new, "new/2": small_file(b"2")}
    above = over(below, files | {"third": below.lookup(b"twin")})
    indexes = [images.open_index(images.save(each, ImageConfig())) for each in (below, above)]
    huge = [scanned(index) for index in indexes]
    layer = changes(with_links(below), with_links(above)).tree
    for found, expected in ((huge[1], above), (changes(*huge), layer)):
        archive = b"".join(pack(found.tree, images.cas, found.links))
        assert archive == b"".join(pack(expected, images.cas))
