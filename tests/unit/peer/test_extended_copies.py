"""An extended image is copied, repaired and kept without the images that it was made from."""

import os

from hostd.fs import Tree
from hostd.fs.arrival import have_index
from hostd.fs.tree import differences, small_file
from hostd.fs.versions.extending import Extender
from hostd.model import ImageConfig
from tests.support.extended_images import blobs_in, changed, package
from tests.support.storage_hosts import storage_lab

CONFIG = ImageConfig(workdir="/srv")


async def test_an_image_outlives_its_parents_and_its_builder(tmp_path):
    async with storage_lab(tmp_path, 3) as lab:
        builder = lab.hosts[2]
        tree = changed(Tree(), package("small", 2_100) | package("large", 100, builder.cas))
        made = [builder.images.save(tree, CONFIG)]
        for nodes in (package("six", 100, builder.cas), {b"/new": small_file(b"new")}):
            tree = changed(tree, nodes)
            made.append(Extender(builder.images).save(tree, CONFIG, made[-1]).image)
        *parents, image = made
        assert builder.images.manifest(image).has_derived_index
        lab.named.images = frozenset({image})
        assert await builder.copies.secure(images=[image]) == []
        for parent in parents:
            os.utime(builder.images.root / f"{parent}.json", (1, 1))
        await builder.keeper.collect(deleted=parents)
        assert not set(parents) & set(builder.images.list())

        needed = blobs_in(tree).union(builder.images.manifest(image).own_blobs())
        assert all(map(builder.cas.has, needed))
        await lab.connect(lab.hosts[:2])
        await lab.repair()
        for host in lab.hosts[:2]:
            await have_index(host.images, host.fetcher, image)
            assert differences(host.images.open_index(image).to_tree(), tree) == []
        assert all(map(lab.holders, needed))
