"""Patched images are the trees that their layers make, and cost what changed."""

from __future__ import annotations

import gc
import random
import stat
import weakref

import msgspec
import pytest

from hostd.errors import BlobCorruptError, InvalidError
from hostd.fs import CAS, ImageStore, Node, Tree, directory, merge_layer
from hostd.fs.batch import Batch
from hostd.fs.index import IndexReader
from hostd.fs.tree import blob_file, differences, place, small_file, symlink, whiteout
from hostd.fs.versions import patching
from hostd.fs.versions.census import Census
from hostd.fs.versions.patches import Patch
from hostd.fs.versions.patching import (
    change_of,
    save_patched,
    save_plain,
    save_with_pieces,
    view_of,
    whole_tree,
)
from hostd.fs.versions.pieces import stored_file
from hostd.fs.versions.view import View
from hostd.fs.versions.volume_space import measure
from hostd.model import ImageConfig


@pytest.fixture
def images(tmp_path, monkeypatch):
    monkeypatch.setattr("os.fdatasync", lambda _: None)
    monkeypatch.setattr("os.fsync", lambda _: None)
    return ImageStore(CAS(tmp_path / "cas"), tmp_path / "images")


def layer_of(**files: Node) -> Node:
    layer = directory(implicit=True)
    for path, node in files.items():
        place(layer, path.encode(), node)
    return layer


def commit(images, image, layer):
    change = change_of(view_of(images, image), layer)
    if change.patch is None:
        return image
    return save_patched(images, image, change, "vo-1") or save_plain(
        images, image, change, ImageConfig(), sync=False, volume="vo-1"
    )


def random_layer(dice, blobs, depth=0) -> Node:
    children = {}
    for name in dice.sample([b"a", b"b", b"c", b"d", b"\xff"], dice.randint(0, 3)):
        kind = dice.randrange(5 if depth < 3 else 3)
        if kind > 2:
            children[name] = random_layer(dice, blobs, depth + 1)
        else:
            big = blob_file(dice.choice(blobs), 2000)
            children[name] = (whiteout(), small_file(dice.randbytes(dice.randrange(900))), big)[
                kind
            ]
    mark = dice.choice(({}, {}, {"implicit": True}, {"opaque": depth > 0}))
    return directory(dice.choice((0o700, 0o755)), children=children, **mark)


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, 4))]
)
def test_every_version_has_the_files_sums_and_blobs_of_its_layers(images, seed, monkeypatch):
    monkeypatch.setattr(patching, "PATCHED_BYTES_MIN", 9_000)
    dice, tree = random.Random(seed), Tree()
    blobs = [images.cas.put_bytes(bytes([n]) * 2000) for n in range(30)]
    image, census, depths = images.save(tree, ImageConfig()), Census(images, lambda _: False), set()
    for _ in range(100):
        layer = random_layer(dice, blobs)
        tree, image = merge_layer(tree, Tree(layer)), commit(images, image, layer)
        other = ImageStore(images.cas, images.root)
        assert differences(tree, view_of(other, image).tree) == []
        assert differences(tree, whole_tree(images, image, sync=False)) == []
        nodes, manifest = [node for _, node in tree.walk()], images.manifest(image)
        assert manifest.entries == len(nodes) - 1
        assert manifest.size_bytes == sum(n.size for n in nodes if stat.S_ISREG(n.mode))
        wanted = {n.digest for n in nodes if n.digest} | set(manifest.own_blobs())
        assert set(images.blobs(image)) == wanted == set(census.lacking(image))
        depths.add(len(images.patches_of(image)))
    assert {1, 2} <= depths


def test_replaced_versions_leave_the_memory_and_can_still_be_read(images, monkeypatch):
    monkeypatch.setattr("hostd.fs.image.TREE_ENTRIES_MAX", 100)
    files = {f"old/{n}": small_file(b"x" * 900) for n in range(300)}
    tree = merge_layer(Tree(), Tree(layer_of(**files)))
    base = image = images.save(tree, ImageConfig())
    versions = {}
    for number in range(2):
        layer = layer_of(**{f"{number}/{n}": small_file(b"y" * 900) for n in range(5)})
        tree, image = merge_layer(tree, Tree(layer)), commit(images, image, layer)
        versions[image] = tree
    (merged,) = images.manifest(image).patches.parts
    assert list(images.patches._layers) == [merged.digest]
    reader = weakref.ref(images.open_index(base))
    images.free_if_large(image)
    assert (reader(), images._trees, images.patches._layers) == (None, {}, {})
    for name, expected in versions.items():
        assert differences(expected, view_of(images, name).tree) == []


def test_a_large_image_is_rewritten_without_its_tree_and_gets_the_same_id(images, monkeypatch):
    monkeypatch.setattr("hostd.fs.image.TREE_ENTRIES_MAX", 100)
    dice, blobs = random.Random(1), [images.cas.put_bytes(bytes([n]) * 2000) for n in range(30)]
    files = {f"{n % 3}/{n}": blob_file(blobs[n % 30], 2000) for n in range(1_500)}
    files["link"] = symlink(b"x" * 4_090)  # Its target does not fit beside its inode.
    tree = merge_layer(Tree(), Tree(layer_of(**files)))
    image = images.save(tree, ImageConfig())
    monkeypatch.setattr(images, "tree", None)
    for _ in range(20):
        for _ in range(3):
            layer = random_layer(dice, blobs)
            tree, image = merge_layer(tree, Tree(layer)), commit(images, image, layer)
        for label in (b"copy", b""):
            saving = {"sync": False, "volume": "vo-1", "label": label}
            plain = save_plain(images, image, patching.Change(), ImageConfig(), **saving)
            assert plain == images.save(tree, ImageConfig(), **saving)
        image = plain
        images.check_index(image)


@pytest.mark.parametrize("place_of_the_odd", [b"0", b"200", b"z"])
def test_unchanged_directories_of_blobs_are_copied_into_the_same_index(
    images, monkeypatch, place_of_the_odd
):
    monkeypatch.setattr("hostd.fs.image.TREE_ENTRIES_MAX", 1)
    monkeypatch.setattr("hostd.fs.versions.summary.BIG_BLOB_MIN", 1 << 60)
    blobs = [(images.cas.put_bytes(bytes([n]) * (2_000 + n)), 2_000 + n) for n in range(9)]

    def data_set(odd=None):
        files = {
            b"%d" % n: blob_file(*blobs[n % 9], 0o600 + n % 8, uid=n, mtime_ns=n)
            for n in range(1, 400)
        }
        return directory(children=files | ({} if odd is None else {place_of_the_odd: odd}))

    odd_ones = [
        small_file(b"label"),
        small_file(b""),
        symlink(b"1"),
        data_set(),
        blob_file(*blobs[0], xattrs={b"user.a": b""}),
        blob_file(blobs[0][0], 1 << 44),
    ]
    children = {b"%d" % n: data_set(odd) for n, odd in enumerate(odd_ones)}
    children |= {b"plain": data_set(), b"patched": data_set(), b"empty": directory()}
    tree = Tree(directory(children=children))
    layer = layer_of(**{"patched/7": whiteout(), "a-first": small_file(b"moves all that follows")})
    image = commit(images, images.save(tree, ImageConfig()), layer)
    made = []
    node = IndexReader.node
    monkeypatch.setattr(IndexReader, "node", lambda *given: made.append(1) or node(*given))
    saving = {"sync": False, "volume": "vo-1"}
    plain = save_plain(images, image, patching.Change(), ImageConfig(), **saving)
    assert len(made) // 399 == len(odd_ones) + 1  # Not "plain", nor the directory inside another.
    assert plain == images.save(merge_layer(tree, Tree(layer)), ImageConfig(), **saving)


def test_a_large_index_that_is_not_in_our_form_is_refused(images, monkeypatch):
    monkeypatch.setattr("hostd.fs.image.TREE_ENTRIES_MAX", 1)
    tree = merge_layer(Tree(), Tree(layer_of(a=small_file(b"1"), b=small_file(b"2"))))
    image = images.save(tree, ImageConfig(), label=b"other")
    assert images.is_streamed(image)
    with pytest.raises(BlobCorruptError, match="not in the form"):
        images.check_index(image)


def test_a_huge_tree_with_hard_links_is_streamed_into_the_same_image(images, monkeypatch):
    twin, link = blob_file(images.cas.put_bytes(bytes(2_000)), 2_000), symlink(b"target")
    files = {"a/1": twin, "a/2": twin, "b/1": small_file(b"1"), "c/1": twin, "c/2": link, "l": link}
    tree, other = (merge_layer(Tree(), Tree(layer_of(**files))) for _ in range(2))
    expected = images.save(other, ImageConfig())
    monkeypatch.setattr("hostd.fs.image.HUGE_ENTRIES", 5)
    assert images.save(tree, ImageConfig()) == expected
    assert tree.root.packed is None


def test_a_huge_tree_may_not_have_a_directory_twice(images, monkeypatch):
    monkeypatch.setattr("hostd.fs.image.HUGE_ENTRIES", 1)
    with pytest.raises(InvalidError, match="two places"):
        images.save(
            Tree(directory(children=dict.fromkeys((b"a", b"b"), directory()))), ImageConfig()
        )


def test_removing_a_directory_with_one_name_of_a_hard_link_keeps_the_size(images):
    twin = small_file(b"12345")
    tree = merge_layer(
        Tree(), Tree(layer_of(**{"d/e/twin": twin, "twin": twin, "other": small_file(b"")}))
    )
    files = layer_of(**{f"more/{n}": small_file(b"") for n in range(9)})
    image = images.save(merge_layer(tree, Tree(files)), ImageConfig())
    assert images.manifest(commit(images, image, layer_of(d=whiteout()))).size_bytes == 5


def test_hard_links_stay_in_a_large_image(images, monkeypatch):
    monkeypatch.setattr("hostd.fs.image.TREE_ENTRIES_MAX", 1)
    monkeypatch.setattr(patching, "PATCHED_BYTES_MAX", 0)
    image = commit(images, images.save(Tree(), ImageConfig()), layer_of(**{"d/e": small_file(b"")}))
    twin = small_file(b"12345")
    for layer in (layer_of(a=twin, b=twin), layer_of(c=small_file(b"1"))):
        image = commit(images, image, layer)
        images.check_index(image)
        tree = images.open_index(image).to_tree()
        assert tree.lookup(b"a") is tree.lookup(b"b")


@pytest.mark.parametrize("per_directory", [pytest.param(100, marks=pytest.mark.long), 10**6])
def test_one_file_costs_the_same_in_a_volume_of_any_size(images, per_directory, monkeypatch):
    costs = []
    for count in (2_000, 20_000):
        paths = [f"{n // per_directory}/{n}" for n in range(count)]
        first = layer_of(**{path: small_file(b"x" * 100) for path in paths})
        image = commit(images, images.save(Tree(), ImageConfig()), first)
        reader, made = images.open_index(image), []
        monkeypatch.setattr(reader, "node", lambda n, f=reader.node, m=made: m.append(n) or f(n))
        versions = [image]
        for path in paths[:: count // 40]:
            versions.append(commit(images, versions[-1], layer_of(**{path: small_file(b"new")})))
        assert reader._names_count < 5_000
        assert view_of(images, versions[-1]).tree.lookup(paths[-1].encode()).size == 100
        before, after = (measure(images, (), kept).kept_bytes for kept in ([image], versions))
        costs.append((after - before, len(made)))
    (small_bytes, small_nodes), (large_bytes, large_nodes) = costs
    assert large_bytes < 1.5 * small_bytes < 40 * 12_000
    assert large_nodes < 1.5 * small_nodes


def test_a_search_finds_what_a_lookup_finds(images):
    names = [b"%x" % (n * 7919) * (n % 9 + 1) for n in range(1, 1500)] + [b"-", b".a", b"z" * 255]
    root = directory(children={name: small_file(b"") for name in names})
    image = images.save(Tree(root), ImageConfig())
    one, two = images.open_index(image), ImageStore(images.cas, images.root).open_index(image)
    for name in (*names[::5], *names[-3:], b"!", b"5x", b"zz", b"\xff"):
        assert one.search(one.root_nid, name) == two.lookup(two.root_nid, name)


def read_file(images, path, before):
    with Batch(images.cas, move=False) as batch, path.open("rb") as file:
        node = stored_file(Node(mode=stat.S_IFREG), file.fileno(), batch, images.cas, before)
        batch.commit()
    return node


def test_a_growing_file_is_stored_a_few_times_and_not_once_a_commit(images, tmp_path):
    log, node, dice = tmp_path / "log", None, random.Random(1)
    image = images.save(Tree(), ImageConfig())
    log.write_bytes(b"x" * 2000)
    for _ in range(500):
        with log.open("ab") as file:
            file.write(dice.randbytes(400))
        node = read_file(images, log, node)
        image = commit(images, image, layer_of(log=node))
    assert images.cas.statistics().bytes_written < 10 * node.size
    assert len(node.pieces) < 10
    assert not images.cas.has(node.digest)
    whole = whole_tree(images, image, sync=False).lookup(b"log")
    assert images.cas.read(whole.digest) == log.read_bytes()
    log.write_bytes(b"other" + log.read_bytes())
    assert images.cas.read(read_file(images, log, node).digest) == log.read_bytes()


def test_the_layer_of_a_job_keeps_its_whiteouts_beside_files_in_pieces(images, tmp_path):
    (log := tmp_path / "log").write_bytes(b"x" * 9000)
    before = read_file(images, log, None)
    log.write_bytes(b"x" * 9001)
    work = directory(children={b"log": read_file(images, log, before), b"gone": whiteout()})
    tree = Tree(directory(children={b"work": work}))
    image = save_with_pieces(images, tree, ImageConfig())
    assert images.manifest(image).patches
    assert differences(tree, whole_tree(images, image, sync=False)) == []


def test_hard_links_stay_and_count_once(images):
    twin = small_file(b"12345")
    image = commit(images, images.save(Tree(), ImageConfig()), layer_of(a=twin, b=twin))
    assert images.tree(image).lookup(b"a") is images.tree(image).lookup(b"b")
    assert images.manifest(commit(images, image, layer_of(a=whiteout()))).size_bytes == 5


def test_what_no_index_can_hold_is_refused_in_a_patch(images):
    with pytest.raises(InvalidError, match="cannot be the name"):
        commit(images, images.save(Tree(), ImageConfig()), layer_of(**{"n" * 256: small_file(b"")}))
    rows = msgspec.msgpack.decode(images.patches.encode(layer_of(a=small_file(b"1"))).data)
    for column, value in ((0, 7), (9, "blake3:../../x"), (13, [[1, "../x", b""]]), (2, -1)):
        wrong = [rows[0], [*rows[1][:column], value, *rows[1][column + 1 :]]]
        with pytest.raises(BlobCorruptError):
            images.patches.layer(Patch(None, msgspec.msgpack.encode(wrong), 1, 0))


def test_a_view_lets_go_of_its_index_without_the_garbage_collector(images):
    tree = Tree(directory(children={b"d": directory(children={b"a": small_file(b"1")})}))
    view = View(IndexReader(images.index_path(images.save(tree, ImageConfig()))), ())
    assert view.tree.lookup(b"/d/a").inline == b"1"
    index = weakref.ref(view.index)

    gc.disable()
    try:
        del view
        assert index() is None
    finally:
        gc.enable()
