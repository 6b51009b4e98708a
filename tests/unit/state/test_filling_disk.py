"""Who is notified of a filling disk."""

import asyncio
from types import SimpleNamespace

import pytest

from hostd.control.notify.disk_alerts import DiskAlerts
from hostd.control.notify.notify_messages import message_of
from hostd.model.disk import DiskItem, LabDisk, UserDisk
from hostd.peer.reports import HostReport
from hostd.store.notifications import SetNotifyDefault

GIB, TARGET = 2**30, "a@b.example"
STORED = {"ada": 600 * GIB, "bob": 200 * GIB, "cleo": GIB}


def messages(own, free_gib, host_id="ho-1"):
    store = own.parts.store
    for person in (*STORED, "root"):
        own.do(store.propose(SetNotifyDefault(at_us=1, owner=person, targets=(TARGET,))))
    lab = LabDisk(
        id="lab",
        users=[
            UserDisk(name=name, bytes=size, charged_bytes=size, quota_bytes=None)
            for name, size in STORED.items()
        ],
        items=[
            DiskItem(kind="volume", name=f"of-{e}", owner=e, bytes=n) for e, n in STORED.items()
        ],
    )
    accounts = SimpleNamespace(report=lambda _: asyncio.sleep(0, lab))
    reports = {host_id: HostReport(1, 0, 1, 1, 1_000 * GIB, free_gib * GIB, disk_reserve_bytes=GIB)}
    for _ in range(2):  # Each stands for a new leader.
        own.do(DiskAlerts(store, own.clock, own.parts.history, accounts, lambda: reports).check())
    due = {e: own.do(store.notifications.due(e, TARGET, 2**62, limit=9)) for e in (*STORED, "root")}
    return {name: [message_of(event).text for _, event in of] for name, of in due.items() if of}


def test_the_owners_of_the_most_and_the_admin_hear_once(own):
    found = messages(own, 30)
    assert {name: len(texts) for name, texts in found.items()} == {"ada": 1, "bob": 1, "root": 1}
    assert "in volume of-bob" in found["bob"][0]
    assert "ada" not in found["bob"][0]
    assert "the most is stored by ada" in found["root"][0]


@pytest.mark.parametrize(("free_gib", "host_id"), [(50, "ho-1"), (2, "hg-1")])
def test_nobody_hears_of_a_disk_full_of_caches_or_of_a_cloud_instance(own, free_gib, host_id):
    assert messages(own, free_gib, host_id) == {}
