"""Which of two real API servers gets a client's change, given what each states about its epoch."""

import uuid
from contextlib import ExitStack, closing

import pytest

from hostd.api.links import epoch
from hostd.api.routes import links
from hostd.sdk.client import Client, warn_once
from tests.state_host import TOKEN, StateHost


@pytest.fixture
def hosts(tmp_path_factory, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path_factory.mktemp("cache")))
    for module in (epoch, links):
        monkeypatch.setattr(module, "epoch_headers", lambda _, of: {"Hostd-Epoch": of.stated})
    warn_once.cache_clear()
    with ExitStack() as stack:
        yield [stack.enter_context(StateHost(tmp_path_factory.mktemp("host"))) for _ in range(2)]


def state(hosts, *texts):
    for host, text in zip(hosts, texts, strict=True):
        host.parts.cluster.stated = text


def takers_of_change(*hosts):
    """Make a change as a new command does, and return the hosts whose state it has changed."""
    before = [each.parts.store.statistics().applied for each in hosts]
    with closing(Client(url=",".join(each.url for each in hosts), token=TOKEN)) as client:
        client.request("POST", "/api/v1/environments", {"name": f"e{uuid.uuid4().hex}"})
    return [e for e, n in zip(hosts, before, strict=True) if e.parts.store.statistics().applied > n]


@pytest.mark.parametrize(
    ("first", "second", "moves"),
    [
        ("a 0 fenced", "a 1 current", True),
        ("a 0 fenced", "a 0 current", True),
        ("a 0 isolated", "a 1 isolated", True),
        ("a 1 restored", "a 0 current", True),
        ("a 1 restored", "a 0 isolated", False),
        ("a 0 isolated", "a 1 restored", False),
        ("a 1 isolated", "a 0 current", False),
        ("a 0 isolated", "a 1 fenced", False),
        ("a 0 isolated", "b 1 current", False),
        ("not an epoch", "a 1 current", False),
    ],
)
def test_a_new_client_finds_the_present_lab(hosts, capsys, first, second, moves):
    state(hosts, first, second)
    assert takers_of_change(*hosts) == [hosts[moves]]
    assert ("warning: " in capsys.readouterr().err) == (moves or "restored" in first)


def test_it_leaves_a_healthy_lab_after_it_has_seen_a_later_epoch(hosts):
    state(hosts, "a 0 current", "a 1 current")
    takers_of_change(hosts[1])
    assert takers_of_change(*hosts) == [hosts[1]]


@pytest.mark.parametrize(
    ("own", "visited", "warns"),
    [
        ("a 0 isolated", "a 1 current", True),
        ("a 0 isolated", "a 1 restored", False),
        ("a 0 current", "a 1 current", False),
    ],
)
def test_it_warns_of_its_only_host_but_not_after_a_practice(hosts, capsys, own, visited, warns):
    state(hosts, own, visited)
    takers_of_change(hosts[1])
    assert takers_of_change(hosts[0]) == [hosts[0]]
    assert ("earlier epoch" in capsys.readouterr().err) == warns
