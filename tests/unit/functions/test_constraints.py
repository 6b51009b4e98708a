"""Functions that name hosts or labels: refused when none could run them, else they wait for one."""

from types import SimpleNamespace

import pytest

from hostd.errors import NoCapacityError


def set_host(one, state="active", **labels):
    row = SimpleNamespace(
        id="ho-1", name="gpu1", state=state, labels=labels, reason="", former_names=(), rental=None
    )
    away = SimpleNamespace(
        id="ho-2", name="attic", state="active", labels={}, reason="", former_names=(), rental=None
    )
    one.cluster.hosts = {row.id: row, away.id: away}
    one.monitor.update()


@pytest.mark.parametrize(
    "wish", [{"hosts": ["gpu1", "other"]}, {"hosts": ["ho-1"]}, {"labels": {"scratch": "nvme"}}]
)
async def test_a_host_that_matches_runs_it(one, wish):
    set_host(one, scratch="nvme", rack="a")
    assert one.state(one.container(**wish)) == "idle"


@pytest.mark.parametrize(
    ("wish", "hint"),
    [
        ({"hosts": ["gpu11"]}, "did you mean gpu1?"),
        ({"labels": {"scratch": "nvmw"}}, "did you mean scratch=nvme?"),
        ({"hosts": ["attic"], "labels": {"scratch": "nvme"}}, "hostctl host list"),
    ],
)
async def test_what_no_host_matches_is_refused_with_the_nearest(one, wish, hint):
    set_host(one, scratch="nvme")
    with pytest.raises(NoCapacityError, match="no host has") as refused:
        one.function(**wish)
    assert refused.value.hint.startswith(hint)


async def test_a_call_waits_for_its_absent_host_and_ends_no_container_elsewhere(one):
    set_host(one)
    idle = one.container()
    call = one.call(one.function("pinned", hosts=["attic"]), b"x")
    one.advance(1)
    assert (len(one.launcher.containers), one.state(idle)) == (1, "idle")
    sentence = (await one.scheduler.explain(call)).sentence
    assert sentence.endswith("waiting for a host with name attic; attic is not connected")


async def test_warm_containers_start_when_their_host_is_uncordoned(one):
    set_host(one, "cordoned", rack="a")
    one.function(labels={"rack": "a"}, min_containers=1)
    assert not one.launcher.containers
    set_host(one, rack="a")
    one.advance(0.01)
    assert len(one.launcher.containers) == 1
