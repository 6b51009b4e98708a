"""An index is validated where it enters the lab, and not again by each host that fetches it."""

import msgspec
import pytest

from hostd.errors import BlobCorruptError
from hostd.fs import ImageStore
from hostd.fs.arrival import have_index
from hostd.store import RecordLayer
from tests.support.storage_hosts import storage_lab


@pytest.fixture
def validated(monkeypatch):
    """The images whose index any host has validated."""
    images = []
    check_index = ImageStore.check_index

    def check_and_note(store, image):
        images.append(image)
        check_index(store, image)

    monkeypatch.setattr(ImageStore, "check_index", check_and_note)
    return images


async def record(lab, image):
    await lab.store.propose(RecordLayer(key="step", image_id=image, at_us=1))


def malformed_image(host):
    manifest = host.images.manifest(host.image(host.write(3)))
    index = host.cas.put_bytes(host.cas.read(manifest.index)[:-1] + b"x")
    return host.images.save_manifest(msgspec.structs.replace(manifest, index=index))


async def test_no_host_validates_the_index_of_a_recorded_image(tmp_path, validated):
    async with storage_lab(tmp_path, 2) as lab:
        builder, reader = lab.hosts
        image = builder.image(blobs := builder.write(3))
        await record(lab, image)
        await have_index(reader.images, reader.fetcher, image)
        assert reader.images.blob_sizes(image).keys() == set(blobs)
    assert validated == []


async def test_a_malformed_index_without_a_record_is_refused(tmp_path):
    async with storage_lab(tmp_path, 2) as lab:
        sender, reader = lab.hosts
        await record(lab, sender.image(sender.write(1)))
        with pytest.raises(BlobCorruptError, match="form that hostd writes"):
            await have_index(reader.images, reader.fetcher, malformed_image(sender))


async def test_what_a_guest_hands_in_is_validated_whatever_the_state_says(tmp_path):
    async with storage_lab(tmp_path, 2) as lab:
        sender, leader = lab.hosts
        image = malformed_image(sender)
        await record(lab, image)
        with pytest.raises(BlobCorruptError, match="form that hostd writes"):
            await have_index(leader.images, leader.fetcher, image, is_suspect=True)
