"""A large upload reaches its next holders while it arrives."""

import asyncio
import hashlib
import os

import pytest

from hostd.control.objects.unfinished_uploads import UnfinishedUploads
from hostd.errors import BlobCorruptError, ConnectionError
from hostd.peer.storage.placement import Placements
from tests.support.storage_hosts import storage_lab, until

MIB = 1 << 20
CONTENT = os.urandom(20 * MIB + 5)
NAME = f"sha256:{hashlib.sha256(CONTENT).hexdigest()}"
HALF = 10 * MIB


def unfinished_bytes(host):
    files = (each for each in (host.cas.root / "tmp").rglob("*") if each.is_file())
    return sum(each.stat().st_size for each in files)


class Upload:
    """A client that has sent half of the file to the last host, and waits."""

    def __init__(self, lab):
        self.lab, self.receiver = lab, lab.hosts[-1]
        self.uploads = UnfinishedUploads(self.receiver.cas, self.receiver.storage.streams)
        self.rest = asyncio.get_running_loop().create_future()
        self.task = self.send(self._body(), 0)

    def send(self, body, offset):
        receiving = self.uploads.receive("ann", NAME, body, offset, len(CONTENT) - offset)
        return asyncio.ensure_future(receiving)

    async def _body(self):
        for at in range(0, HALF, MIB):
            yield CONTENT[at : at + MIB]
        yield await self.rest

    async def followers(self, count):
        """Return the hosts that have got the first half, once there are so many."""

        def found():
            return [host for host in self.lab.hosts[:-1] if unfinished_bytes(host) == HALF]

        await until(lambda: len(found()) == count)
        return found()

    async def finish(self):
        self.rest.set_result(CONTENT[HALF:])
        return await self.secure(await self.task)

    async def secure(self, whole):
        """Return the hosts that have the file when it is acknowledged."""
        assert await self.receiver.copies.secure(blobs=[whole.blob], streamed_to=whole.hosts) == []
        await self.receiver.storage.uploaded.release([whole.blob], is_streamed=True)
        holders = self.lab.holders(whole.blob)
        assert all(host.cas.read(whole.blob) == CONTENT for host in holders)
        return holders


@pytest.mark.parametrize("replicas", [2, 3])
async def test_the_hosts_that_follow_an_upload_acknowledge_it(tmp_path, replicas, monkeypatch):
    monkeypatch.setattr(Placements, "replicas", replicas)
    async with storage_lab(tmp_path, 5) as lab:
        upload = Upload(lab)
        followers = await upload.followers(replicas - 1)
        assert await upload.finish() == {upload.receiver, *followers}
        assert sum(upload.receiver.peers.bulk_server.sent_bytes.values()) < len(CONTENT) * 1.01


async def test_a_receiver_that_cannot_keep_the_file_passes_on_all_copies(tmp_path):
    async with storage_lab(tmp_path, 5) as lab:
        lab.rows[lab.hosts[-1].id].state = "leaving"
        await lab.lay_out()
        upload = Upload(lab)
        followers = await upload.followers(2)
        assert await upload.finish() == set(followers)


@pytest.mark.parametrize("trouble", ["full", "away"])
async def test_another_host_takes_over_from_a_follower_that_fails(tmp_path, trouble):
    async with storage_lab(tmp_path, 4) as lab:
        upload = Upload(lab)
        (failing,) = await upload.followers(1)
        if trouble == "full":
            failing.set_free(0)
        else:
            await lab.connect([host for host in lab.hosts if host is not failing])
        holders = await upload.finish()
        assert len(holders - {failing}) == 2
        await until(lambda: unfinished_bytes(failing) == 0)


async def test_a_follower_keeps_nothing_of_a_file_that_does_not_fit_its_checksum(tmp_path):
    async with storage_lab(tmp_path, 3) as lab:
        upload = Upload(lab)
        (follower,) = await upload.followers(1)
        upload.rest.set_result(bytes(len(CONTENT) - HALF))
        with pytest.raises(BlobCorruptError):
            await upload.task
        await until(lambda: unfinished_bytes(follower) == 0)
        assert list(follower.cas) == []


async def test_a_follower_goes_on_with_an_upload_that_is_resumed(tmp_path):
    async def rest():
        yield CONTENT[HALF:]

    async with storage_lab(tmp_path, 3) as lab:
        upload = Upload(lab)
        (follower,) = await upload.followers(1)
        upload.rest.set_exception(ConnectionError("the laptop was closed"))
        with pytest.raises(ConnectionError):
            await upload.task
        assert await upload.secure(await upload.send(rest(), HALF)) == {upload.receiver, follower}
        assert sum(upload.receiver.peers.bulk_server.sent_bytes.values()) < len(CONTENT) * 1.01


async def test_an_upload_that_pauses_keeps_no_room_from_its_follower(tmp_path):
    async with storage_lab(tmp_path, 2) as lab:
        upload = Upload(lab)
        (follower,) = await upload.followers(1)
        follower.set_free(follower.storage.local.working_bytes() + HALF // 2)
        assert await upload.receiver.copies.secure(blobs=upload.receiver.write(3)) == []
        upload.rest.set_result(CONTENT[HALF:])
        await upload.task
