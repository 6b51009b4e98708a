"""Guests: reached only from the lab, near to each other, and never a copy."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from blake3 import blake3

from hostd.errors import AuthError, BlobCorruptError, BlobMissingError, ConnectionError
from hostd.errors import PermissionDeniedError as Denied
from hostd.fs import CAS, Fetcher, ImageStore
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.sources import may_return
from hostd.ids import Digest, image_id
from hostd.peer import bulk, exchange, likely_holders, site
from hostd.peer.bulk import Part
from hostd.peer.exchange import BULK_MIN, HAVE, READ, BlobServer, sources_of
from hostd.peer.peers import SPARE, SPARES, Peers
from hostd.peer.reports import REPORT, Ask, HostReport, Reporter
from hostd.peer.site import NEIGHBOURS, Neighbours, Sites, join_site
from hostd.peer.storage.copies import Copies
from tests.integration.fs.fs_host import until
from tests.support.storage_hosts import storage_of
from tests.unit.peer.hosts_on_loopback import hosts, meet
from tests.unit.peer.test_bulk import ABSENT, Sink

BIG = os.urandom(2 * BULK_MIN + 5)


class Host:
    """The content of a host or guest, and the services that others have opened there."""

    def __init__(self, directory: Path, peers: Peers) -> None:
        self.peers, self.id = peers, peers.host_id
        self.cas = CAS(directory / self.id)
        self.images = ImageStore(self.cas, directory / self.id / "images")
        self.fetcher = Fetcher(self.cas, sources_of(peers), 60.0)
        self.row = SimpleNamespace(id=self.id, state="active", site="", private_address="")
        self.opened: list[str] = []
        nothing: Any = None
        BlobServer(self.cas, self.images, self.fetcher, nothing).offer(peers)
        opened = peers.opened
        peers.opened = lambda c, peer: (self.opened.append(c.service), opened(c, peer))
        if peers.is_guest:
            self.row.site, self.row.private_address = "near", peers.where
            join_site(peers)

    def copies(self, everybody: list[Host]) -> Copies:
        rows = {each.id: each.row for each in everybody}
        return storage_of(self.images, self.fetcher, peers=self.peers, rows=rows).copies


@asynccontextmanager
async def cluster(directory: Path, lab: int, guests: int) -> AsyncIterator[list[Host]]:
    """The lab's hosts, then the guests; these are told every address, and must not use it."""
    async with hosts(directory, lab, guests) as everybody:
        made = [Host(directory, peers) for peers in everybody]
        meet(*everybody)
        await until(lambda: all(len(each.connected) == len(made) - 1 for each in everybody))
        yield made


async def test_the_lab_dials_and_a_guest_never_does(tmp_path: Path) -> None:
    async with hosts(tmp_path, 2, 1) as (first, later, guest):
        meet(first, guest)
        await guest.wait_connected(first.host_id)
        meet(first, later, guest)
        await until(lambda: guest.lab == (first.host_id, later.host_id))
        await later.wait_connected(guest.host_id)
        await later.wait_connected(first.host_id)
        assert (guest.statistics().dialled, guest.statistics().refused) == (0, 0)
        assert guest.address_of(first.host_id) == ""
        assert later.lab == (first.host_id,)
        silences = {key: each.silence_s for key, each in later._connections.items()}
        assert silences == {first.host_id: 5, guest.host_id: 15}
        assert guest._connections[later.host_id].silence_s == 15


async def test_a_guest_that_dials_the_lab_is_refused(tmp_path: Path) -> None:
    async with hosts(tmp_path, 1, 1) as everybody:
        lab, guest = (Host(tmp_path, peers) for peers in everybody)
        guest.peers._addresses[lab.id] = lab.peers.where
        with pytest.raises(AuthError, match="not of the site"):
            await guest.peers._dial(lab.id)
        guest.peers.bulk._is_guest = False
        with pytest.raises(ConnectionError):
            await guest.peers.bulk.read(lab.id, [Part(lab.cas.put_bytes(BIG))], lambda _: Sink())


async def test_what_a_guest_says_of_itself_decides_nothing(tmp_path: Path) -> None:
    async with hosts(tmp_path, 1, 1, member="a voter") as (lab, guest):
        meet(lab, guest)
        await lab.wait_connected(guest.host_id)
        assert (lab.host_of_member("a voter"), lab.member_of(guest.host_id)) == (None, "")
        assert lab.hellos() == []
        meet(lab)
        lab.know({guest.host_id: "127.0.0.1:1"})
        await until(lambda: not lab.connected)
        assert lab.lately_lost(3600) == []  # No reader in the lab waits for an instance.


async def test_large_content_comes_over_connections_that_the_lab_dials(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk, "DIAL_TIMEOUT_S", 60)
    async with cluster(tmp_path, 1, 1) as (lab, guest):
        await until(lambda: len(guest.peers.bulk._idle.get(lab.id, ())) == SPARES)
        await guest.fetcher.fetch(lab.cas.put_bytes(BIG))
        assert lab.opened == [HAVE]
        guest.peers.bulk.close()
        sinks = [Sink() for _ in range(3)]
        part = [Part(lab.cas.put_bytes(BIG))]
        await asyncio.gather(*(guest.peers.bulk.read(lab.id, part, [s].__getitem__) for s in sinks))
        assert [each.data for each in sinks] == [BIG] * 3
        await until(lambda: SPARE in lab.opened)
        assert READ not in lab.opened


async def test_without_a_bulk_connection_content_comes_over_the_one_that_is_there(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk.BulkServer, "offer_to", lambda *_: None)
    async with cluster(tmp_path, 1, 1) as (lab, guest):
        monkeypatch.setattr(bulk, "DIAL_TIMEOUT_S", 0.01)
        name = lab.cas.put_bytes(BIG)
        await guest.fetcher.fetch(name)
        assert (guest.cas.read(name), READ in lab.opened) == (BIG, True)


async def test_a_guest_asks_its_site_before_the_lab(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exchange, "ASK_TIMEOUT_S", 60)
    async with cluster(tmp_path, 1, 2) as (lab, first, second):
        names = [lab.cas.put_bytes(data) for data in (BIG, b"small", b"in a batch")]
        for name in names:
            await first.fetcher.fetch(name)
        lab.opened.clear()
        sent = lab.peers.bulk_server.sent_bytes.total()
        await second.fetcher.fetch_many([(names[2], 10)])
        assert second.cas.has(names[2])
        for name in names:
            await second.fetcher.fetch(name)
        assert not {HAVE, READ} & set(lab.opened)
        assert lab.peers.bulk_server.sent_bytes.total() == sent
        assert first.peers.sent_to_lab_bytes < BULK_MIN


async def test_a_guest_asks_the_lab_once_who_has_its_batches_and_again_after_a_wrong_guess(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(exchange, "ASK_TIMEOUT_S", 60)
    monkeypatch.setattr(exchange, "LATECOMERS_S", 60)
    monkeypatch.setattr(likely_holders, "FAR_ALIKE_S", 600)
    async with cluster(tmp_path, 2, 1) as (first, second, guest):
        for number in range(3):
            await guest.fetcher.fetch_guessed([first.cas.put_bytes(b"%d" % number)])
        assert first.opened.count(HAVE) == 1
        elsewhere = second.cas.put_bytes(b"elsewhere")
        await guest.fetcher.fetch_guessed([elsewhere])
        assert guest.cas.has(elsewhere)
        assert guest.fetcher.statistics().fetched == 4


async def test_readers_on_a_guest_wait_for_a_lab_that_is_away(tmp_path: Path) -> None:
    async with cluster(tmp_path, 1, 1) as (lab, guest):
        meet(lab.peers)
        await until(lambda: not guest.peers.connected)
        with pytest.raises(HolderAwayError) as missing:
            await guest.fetcher.fetch(ABSENT)
        assert may_return(missing.value)


async def test_guests_get_no_copies_and_hear_of_no_blobs(tmp_path: Path) -> None:
    async with cluster(tmp_path, 2, 2) as everybody:
        leader, other, *guests = everybody
        copies, *_ = [each.copies(everybody) for each in everybody]
        names = [await copies.put(bytes([number])) for number in range(8)]
        assert all(map(other.cas.has, names))
        with pytest.raises(BlobMissingError):
            await leader.fetcher.fetch(guests[0].cas.put_bytes(b"not handed in"))
        assert await copies.locate([ABSENT]) == set()
        assert [each.opened for each in guests] == [[], []]


async def test_what_a_guest_makes_is_in_the_lab_when_it_is_acknowledged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exchange, "ASK_TIMEOUT_S", 60)
    async with cluster(tmp_path, 2, 2) as everybody:
        leader, other, guest, bystander = everybody
        copies, _ = leader.copies(everybody), other.copies(everybody)
        Reporter(tmp_path).offer(guest.peers)
        file = guest.cas.put_bytes(BIG)
        image = guest.images.source_index([("/checkpoint", file, 0o644, "file", None)])
        await copies.take(guest.id, image)
        for each in (leader, other):
            assert file in each.images.blobs(image)
            assert each.cas.read(file) == BIG
        assert bystander.opened == []
        report = await leader.peers.request(guest.id, REPORT, Ask(), HostReport)
        assert len(BIG) < report.sent_to_lab_bytes < 1.5 * len(BIG)  # Once, for two copies.
        gone = guest.cas.put_bytes(bytes(2_000))
        image = guest.images.source_index([("/gone", gone, 0o644, "file", None)])
        guest.cas.delete(gone)
        with pytest.raises(BlobMissingError):
            await copies.take(guest.id, image)


async def test_an_index_that_hostd_did_not_write_is_refused_every_time(tmp_path: Path) -> None:
    async with cluster(tmp_path, 1, 1) as everybody:
        leader, guest = everybody
        copies = leader.copies(everybody)
        good = guest.images.source_index([("/a", guest.cas.put_bytes(b"a"), 0o644, "file", None)])
        index = Digest(guest.images.manifest(good).index)
        odd = guest.cas.put_bytes(guest.cas.read(index)[:-1] + b"?")
        text = guest.images.text(good).replace(index.encode(), odd.encode())
        image = image_id(blake3(text).digest())
        guest.images.adopt(image, text)
        for _ in range(2):
            with pytest.raises(BlobCorruptError):
                await copies.take(guest.id, image)


async def test_the_leader_tells_guests_their_site_and_who_was_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(site, "AGAIN_S", 0.01)
    async with hosts(tmp_path, 2, 3) as everybody:
        leader, removed, one, two, far = made = [Host(tmp_path, each) for each in everybody]
        far.row.site = "far"
        for each in (leader, removed):
            each.peers.know({guest.id: guest.peers.where for guest in (one, two, far)})
        sites = Sites(partial(asyncio.sleep, 0, [each.row for each in made]))
        sites.offer(leader.peers)
        telling = asyncio.create_task(sites.run())
        try:
            await until(lambda: two.id in one.peers.connected and len(one.peers.lab) == 2)
            await until(lambda: NEIGHBOURS in far.opened)
            assert far.peers.connected == far.peers.lab
            far.peers._addresses[one.id] = one.peers.where
            with pytest.raises(AuthError, match="not of the site"):
                await far.peers._dial(one.id)
            with pytest.raises(Denied):
                await one.peers.request(two.id, NEIGHBOURS, Neighbours({}, [leader.id]), Neighbours)
            two.row.state = removed.row.state = "removed"
            await until(lambda: one.peers.connected == (leader.id,))
        finally:
            telling.cancel()
