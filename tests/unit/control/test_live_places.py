"""The choice of a live volume's host while the leader has not yet heard from every host."""

from types import SimpleNamespace

import pytest

from hostd.clock import SystemClock
from hostd.control.objects.live_places import LivePlaces
from hostd.errors import ConflictError
from hostd.model.live_volumes import NFS, LiveSettings
from hostd.peer.reports import HostReport
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor

pytestmark = pytest.mark.anyio

REPORT = HostReport(4, 0.0, 2**33, 2**33, 2**40, 2**40, allocations=[], offers=(NFS,))


def places_after_a_join(state="active"):
    """The host "new" is connected, and the monitor's loop has not asked for its report yet."""
    rows = {
        name: SimpleNamespace(
            id=name, name=name, state="active", reason="", former_names=(), labels={}, rental=None
        )
        for name in ("here", "new", "off")
    }
    rows["new"].state = state

    async def request(*_, **__):
        return REPORT

    async def find(name):
        return rows[name]

    async def every_row():
        return list(rows.values())

    peers = SimpleNamespace(connected=("new",), request=request)
    cluster = SimpleNamespace(host_id="here", hosts=rows, peers=peers, leads=True, conditions={})
    allocator = Allocator(SystemClock())
    monitor = HostMonitor(allocator, cluster, SystemClock(), report_here=lambda _: REPORT)
    monitor.update()
    store = SimpleNamespace(hosts=SimpleNamespace(find=find, all=every_row))
    return LivePlaces(store, allocator, monitor)


async def test_a_host_that_has_just_joined_takes_a_volume():
    place = await places_after_a_join().choose(LiveSettings(host="new"))
    assert place.host_id == "new"


async def test_a_volume_is_shared_with_a_host_that_has_just_joined():
    place = await places_after_a_join().choose(LiveSettings(host="here"))
    assert place.is_shared


async def test_a_host_that_is_off_is_refused_as_away():
    with pytest.raises(ConflictError, match="host off is away"):
        await places_after_a_join().choose(LiveSettings(host="off"))


async def test_a_leaving_host_is_refused_as_such():
    with pytest.raises(ConflictError, match="host new is leaving the cluster"):
        await places_after_a_join("leaving").choose(LiveSettings(host="new"))
