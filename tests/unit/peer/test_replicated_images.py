"""A large image relies on an earlier one's copies, but only while nothing casts doubt on them."""

import pytest

from hostd.build.layers import Layers
from hostd.peer.storage import replicated_images
from hostd.store import DeleteImage
from tests.support.storage_hosts import CLOCK, storage_lab

LONG = [pytest.param(each, marks=pytest.mark.long) for each in ("deleted", "away", "unwell")]


@pytest.mark.parametrize("doubt", ["", "rebuilt", "lost copy", *LONG])
async def test_the_owners_are_asked_for_shared_blobs_only_in_doubt(tmp_path, monkeypatch, doubt):
    monkeypatch.setattr(replicated_images, "BLOBS_MIN", 5)
    async with storage_lab(tmp_path, 3) as lab:
        builder = lab.hosts[0]
        layers = Layers(cas=builder.cas, images=builder.images, store=lab.store, clock=CLOCK)

        async def build(blobs):
            await layers.record(builder.image(blobs), [], owner="")
            return await lab.save(builder, blobs)

        shared = builder.write(10)
        first = await build(shared)
        if doubt == "lost copy":
            for host in lab.hosts[1:]:
                host.cas.delete(shared[0])
        await lab.leader.counter.count()
        if doubt in ("deleted", "rebuilt"):
            await lab.store.propose(DeleteImage(image_id=first, at_us=CLOCK.wall_us()))
        if doubt == "rebuilt":
            await layers.record(first, [], owner="")
        if doubt == "away":
            await lab.connect(lab.hosts[:2])
        if doubt == "unwell":
            lab.set_unwell(lab.hosts[2])
        asked = set()
        send = builder.storage.holders.order

        async def note_and_send(host, order):
            asked.update(order.sizes)
            return await send(host, order)

        monkeypatch.setattr(builder.storage.holders, "order", note_and_send)
        blobs = shared + builder.write(1)
        await build(blobs)
        assert asked & set(shared) == set(shared if doubt else ())
        assert min(len(lab.holders(blob)) for blob in blobs) >= 2
