"""The inventory and the difference of two images agree with a plain walk over their files."""

import random

import pytest

from hostd.fs import CAS, ImageStore, Tree
from hostd.fs.reclaim.image_parts import difference
from hostd.fs.reclaim.inventory import Inventory
from hostd.fs.reclaim.partitions import PARTITIONS
from hostd.fs.tree import blob_file, directory, whiteout
from hostd.fs.versions import patching
from hostd.ids import digest
from hostd.model import ImageConfig
from tests.support.pool_use import record_kinds


def random_layer(draw, depth=0):
    layer = directory(0o755, mtime_ns=0)
    for _ in range(draw.choice([1, 2, 30] if depth else [1, 3])):
        kind = draw.random()
        if kind < (0.8, 0.05, 0)[depth]:
            node = random_layer(draw, depth + 1)
        elif kind > 0.9:
            node = whiteout()
        else:
            number = draw.randrange(300)  # Some files have the same content.
            name = digest(random.Random(number).randbytes(32).hex())
            node = blob_file(name, 2_000 + number, 0o644, mtime_ns=0)
        layer.children[b"%d" % draw.randrange(40 if depth else 6)] = node
    return layer


def random_versions(images, draw):
    versions = [images.save(Tree(), ImageConfig())]
    while len(versions) < 40:
        below = draw.choice(versions[-2:])
        change = patching.change_of(patching.view_of(images, below), random_layer(draw))
        if change.patch is not None:
            patched = draw.random() < 0.9 and patching.save_patched(images, below, change, "")
            versions.append(
                patched
                or patching.save_plain(images, below, change, ImageConfig(), sync=False, volume="")
            )
    return versions


def walked(images, image):
    files = patching.view_of(images, image).tree.walk()
    own = {name: images.cas.size(name) for name in images.manifest(image).own_blobs()}
    return own | {node.digest: node.size for _, node in files if node.digest}


def listed(inventory):
    return dict(each for n in range(PARTITIONS) for each in inventory.partition(n).items())


@pytest.fixture
def images(tmp_path):
    return ImageStore(CAS(tmp_path / "cas"), tmp_path / "images")


@pytest.mark.parametrize("seed", range(4))
def test_the_inventory_follows_any_changes_of_its_images(images, seed):
    draw, inventory = random.Random(seed), Inventory(images)
    versions = random_versions(images, draw)
    for start in range(len(versions) + 1):
        chosen = {each for each in versions[start : start + 6] if draw.random() < 0.6}
        assert inventory.update(chosen) == set()
        assert listed(inventory) == dict(b for e in chosen for b in walked(images, e).items())


def test_the_pool_adds_and_subtracts_large_indexes(images, monkeypatch):
    monkeypatch.setattr("hostd.fs.reclaim.inventory.POOLED_ENTRIES_MIN", 0)
    monkeypatch.setattr("hostd.fs.reclaim.inventory.POOLED_RECORDS_MIN", 2)
    kinds = record_kinds(monkeypatch)
    inventory = Inventory(images)
    for image in random_versions(images, random.Random(0))[::-13]:
        inventory.update({image})
        assert listed(inventory) == walked(images, image)
    assert kinds == {"listing needed blobs"}


@pytest.mark.parametrize("seed", range(4))
def test_a_difference_has_every_blob_that_came_or_went(images, seed):
    draw = random.Random(seed)
    versions = random_versions(images, draw)
    for start in range(len(versions) - 3):
        new, old = draw.sample(versions[start : start + 4], 2)
        after, before = walked(images, new).keys(), walked(images, old).keys()
        added, removed = difference(images, new, old)
        assert after - before <= added.keys() <= after
        assert before - after <= removed.keys() <= before
        assert difference(images, new, new) == ({}, {})
        assert difference(images, new, None).added == walked(images, new)


def test_an_image_whose_index_has_gone_is_named_and_leaves_nothing_behind(images):
    first, *_, last = random_versions(images, random.Random(0))
    inventory = Inventory(images)
    inventory.update({first, last})
    images.cas.delete(images.manifest(last).index)
    inventory.update({first})
    assert listed(inventory) == walked(images, first)
    assert inventory.update({first, last}) == {last}
