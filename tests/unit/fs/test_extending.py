"""A step's result is the tree that the step has made, costs its changes, and holds nothing else."""

from __future__ import annotations

import os
import re

import pytest
from blake3 import blake3

from hostd.fs import CAS, ImageStore, IndexReader, Tree
from hostd.fs.erofs import write_index
from hostd.fs.ownership import Owner
from hostd.fs.reclaim.image_parts import difference
from hostd.fs.reclaim.inventory import Inventory
from hostd.fs.reclaim.partitions import PARTITIONS
from hostd.fs.tree import differences, small_file, whiteout
from hostd.fs.versions import derived_indexes, extending
from hostd.fs.versions.extending import Extender
from hostd.fs.versions.patching import view_of
from hostd.fs.versions.private_copies import save_owned_copy
from hostd.model import ImageConfig
from tests.support.extended_images import NOW_NS, Story, blobs_in, changed, package, stored_bytes

CONFIG = ImageConfig(env={"PATH": "/bin"})


@pytest.fixture(autouse=True)
def without_syncs(monkeypatch):
    for name in ("os.fdatasync", "os.fsync", "hostd.fs.cas.syncfs"):
        monkeypatch.setattr(name, lambda _: None)


def store_in(folder):
    return ImageStore(CAS(folder / "cas"), folder / "images")


@pytest.fixture
def images(tmp_path):
    return store_in(tmp_path)


@pytest.fixture
def large(images):
    return images.save(changed(Tree(), package("large", 5_000)), CONFIG)


def step(images, parent, nodes):
    return Extender(images).save(changed(images.tree(parent), nodes), CONFIG, parent).image


def line(text):
    return small_file(text.encode(), mtime_ns=NOW_NS)


def index_of(images, image):
    return images.manifest(image).index


def sent_to(other, images, image):
    """Give another host the manifest and the parts of an image, and nothing of its parents."""
    other.adopt(image, images.text(image))
    for name in images.manifest(image).own_blobs():
        other.cas.put_bytes(images.cas.read(name))


@pytest.mark.parametrize("seed", range(3))
def test_a_random_story_gives_the_images_that_whole_indexes_give(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(extending, "ENTRIES_MIN", 20)
    monkeypatch.setattr(extending, "NEWEST_MAX", 12)
    images, other, model = (store_in(tmp_path / each) for each in ("here", "other", "model"))
    story = Story(seed, images.cas)
    first = changed(Tree(), package("base", 60, images.cas))
    made = [(images.save(first, CONFIG), first)]
    extender, extended = Extender(images), 0
    for _ in range(60):
        if story.random.random() < 0.1:  # The daemon restarts.
            images = ImageStore(images.cas, images.root)
            extender = Extender(images)
        parent, before = story.random.choice([made[-1]] * 5 + [story.random.choice(made)])
        tree = story.step(story.random.choice([images.tree(parent)] * 3 + [before]))
        image = extender.save(tree, CONFIG, parent).image
        made.append((image, tree))
        sent_to(other, images, image)

        assert differences(images.tree(image), tree) == []
        assert differences(other.open_index(image).to_tree(), tree) == []
        images.open_index(image)
        assert images.index_path(image).read_bytes() == other.index_path(image).read_bytes()
        manifest, plain = other.manifest(image), model.manifest(model.save(tree, CONFIG))
        assert (manifest.entries, manifest.size_bytes) == (plain.entries, plain.size_bytes)
        assert manifest.xattrs >= plain.xattrs
        present = set(re.findall(rb"<w\d+>", stored_bytes(model, model.save(tree, CONFIG))))
        assert set(re.findall(rb"<w\d+>", stored_bytes(other, image))) == present
        needed = blobs_in(tree).union(manifest.own_blobs())
        assert set(other.blobs(image)) == needed
        assert set(difference(other, image, None).added) == needed
        assert blobs_in(other.tree(other.base_of(image))) <= needed
        extended += manifest.index == index_of(images, parent)
    inventory = Inventory(other)
    assert inventory.update({image}) == set()
    assert {name for n in range(PARTITIONS) for name in inventory.partition(n)} == needed
    assert extended >= 15


def test_many_small_steps_store_little_and_keep_a_short_chain(images, large):
    image, before = large, images.cas.statistics().bytes_written
    for number in range(300):
        nodes = {b"/steps/%d" % number: line("x" * 200), b"/log": line(f"step {number}")}
        image = step(images, image, nodes)
        assert len(images.manifest(image).patches.parts) <= 8
    assert index_of(images, image) == index_of(images, large)
    assert images.cas.statistics().bytes_written - before < 300 * 10_000
    assert not images.derived.directory.exists()


def test_a_step_reads_no_node_of_an_index_that_is_in_memory(images, large, monkeypatch):
    image = step(images, large, {b"/first": line("1")})
    monkeypatch.setattr(IndexReader, "node", None)
    monkeypatch.setattr("hostd.fs.image.write_index", None)
    assert images.tree(step(images, image, {b"/second": line("2")})).lookup(b"/second")


def test_files_that_steps_replace_in_turn_cost_one_index_each(images, large):
    image, indexes = large, set()
    for number in range(12):
        image = step(images, image, {b"/site/large/d0/f%d.py" % (number % 2): line(str(number))})
        indexes.add(index_of(images, image))
    assert len(indexes) == 2


def test_the_next_environment_is_compared_with_the_last_one_in_memory(images, large, monkeypatch):
    extender, torch = Extender(images), changed(images.tree(large), package("torch", 6_000))
    first = extender.save(torch, CONFIG, large).image
    read, tree = [], images.tree
    monkeypatch.setattr(images, "tree", lambda image: read.append(image) or tree(image))
    more = changed(torch, package("six", 10))
    second = extender.save(more, CONFIG, large)
    assert second.origin == first
    assert first not in read
    assert write_index(tree(second.image)) == write_index(more)


def test_an_environment_that_is_installed_again_extends_the_earlier_one(images, large):
    def install(*packages):
        nodes = {b"/report": line(f"report of {packages}")}
        for name, count in packages:
            nodes |= package(name, count)
        return step(images, large, nodes)

    first = install(("torch", 6_000))
    install(("jax", 6_000))
    before = images.cas.statistics().bytes_written
    second = install(("torch", 6_000), ("six", 10))
    assert index_of(images, second) == index_of(images, first)
    assert images.cas.statistics().bytes_written - before < 20_000
    assert b"report of (('torch', 6000),)" not in stored_bytes(images, second)
    assert view_of(images, second).tree.lookup(b"/site/six/d0/f9.py")


@pytest.mark.parametrize("is_in_index", [False, True])
def test_a_removed_secret_is_in_no_part_of_the_image(images, is_in_index):
    secret = {b"/root/token-file": line("s3cr3t")}
    tree = changed(Tree(), package("large", 5_000) | (secret if is_in_index else {}))
    parent = step(images, images.save(tree, CONFIG), secret | {b"/other": line("other")})
    stored = stored_bytes(images, step(images, parent, {b"/root/token-file": whiteout()}))
    assert b"s3cr3t" in stored_bytes(images, parent)
    assert b"s3cr3t" not in stored
    assert b"token-file" not in stored


def test_an_image_tells_neither_the_variables_nor_the_id_of_its_parent(images):
    tree = changed(Tree(), package("large", 5_000))
    parent = images.save(tree, ImageConfig(env={"TOKEN": "s3cr3t"}))
    image = step(images, parent, {b"/new": line("new")})
    assert b"s3cr3t" not in stored_bytes(images, image)
    assert images.base_of(image) != parent


def test_a_step_without_changes_gives_the_id_that_it_always_gave(images, large):
    other = ImageConfig(workdir="/srv")
    tree = images.tree(large)
    assert Extender(images).save(tree, other, large).image == images.save(tree, other)


def test_a_parent_whose_index_is_lost_gets_a_child_with_a_new_one(images, large):
    tree = changed(images.tree(large), {b"/new": line("new")})
    images.cas.delete(index_of(images, large))
    image = Extender(images).save(tree, CONFIG, large).image
    assert differences(ImageStore(images.cas, images.root).tree(image), tree) == []


def test_an_owned_copy_has_the_files_of_the_patches(images, large):
    copy = save_owned_copy(images, step(images, large, {b"/new": line("x")}), Owner(5, 6), b"user")
    assert images.tree(copy).lookup(b"/new").uid == 5


@pytest.mark.parametrize("fault", ["deleted", "overwritten", "torn before a restart"])
def test_a_derived_index_is_made_again(images, large, fault):
    image = step(images, large, {b"/new": line("new")})
    whole = images.open_index(image).path.read_bytes()
    if fault == "deleted":
        images.index_path(image).unlink()
    else:
        os.truncate(images.index_path(image), 4096)
    if fault == "torn before a restart":
        images = ImageStore(images.cas, images.root)
    assert images.open_index(image).path.read_bytes() == whole


def test_a_torn_manifest_of_the_base_is_restored(images, large):
    image = step(images, large, {b"/new": line("new")})
    (images.root / f"{images.base_of(image)}.json").write_bytes(b"")
    assert ImageStore(images.cas, images.root).tree(image).lookup(b"/new")


def test_only_a_few_derived_indexes_stay_beside_the_mounted_ones(images, large):
    made = [step(images, large, {b"/new": line(str(number))}) for number in range(10)]
    images.derived.is_in_use = made[0].__eq__
    for image in made:
        images.open_index(image)
    kept = {made[0], *made[-derived_indexes.UNUSED_MAX :]}
    assert set(os.listdir(images.derived.directory)) == kept


def test_a_derived_index_has_the_same_bytes_in_every_release(images, large):
    """Stored traces, and roots that hostd-fs serves across an upgrade, hold its inode numbers."""
    image = step(images, large, package("six", 70, images.cas) | {b"/site/large/new": line("x")})
    assert blake3(images.open_index(image).path.read_bytes()).hexdigest()[:16] == "d25ee8d843766b06"
