"""hostd.Dict against the real API and store."""

from __future__ import annotations

import asyncio
import pickle
from concurrent.futures import ThreadPoolExecutor

import pytest

import hostd
from hostd.cli.group import run_command_line
from hostd.errors import AlreadyExistsError, InvalidError, NotFoundError, SerializationError
from hostd.sdk.client import Client
from tests.state_host import StateHost

pytestmark = pytest.mark.usefixtures("host")


@pytest.fixture
def shared(request):
    return hostd.Dict.from_name(request.node.name[:60], create_if_missing=True)


def test_entries_behave_as_in_a_dict(shared):
    shared["a"] = 1
    shared[("a", 2)] = [1, {"b": None}]
    shared.update({"c": 3}, d=4)
    assert (shared["a"], shared.get(("a", 2)), shared.get("x", 9)) == (1, [1, {"b": None}], 9)
    assert list(shared.items()) == [("a", 1), (("a", 2), [1, {"b": None}]), ("c", 3), ("d", 4)]
    assert list(shared) == ["a", ("a", 2), "c", "d"] == list(shared.keys())
    assert "c" in shared
    assert "x" not in shared
    assert len(shared) == shared.len() == 4
    assert (shared.pop("c"), shared.pop("c", None)) == (3, None)
    for absent in (lambda: shared["c"], lambda: shared.pop("c")):
        with pytest.raises(KeyError, match="c"):
            absent()
    shared.clear()
    assert list(shared.values()) == []
    assert shared


def test_keys_are_equal_when_their_parts_are(shared):
    part = "".join(["a", "b"])
    shared[(part, part)] = 1
    assert shared[("ab", "a" + "b"[:1])] == 1
    assert shared.put(("ab", "ab"), 2, skip_if_exists=True) is False


def test_large_values_travel_as_blobs(shared, host):
    value = bytes(300_000)
    shared["big"] = value
    assert shared["big"] == value
    assert len(host.do(host.parts.store.mentions.all(uploads_since_us=2**60)).blobs) == 1


def test_one_of_many_puts_if_absent(shared):
    with ThreadPoolExecutor(8) as pool:
        won = list(pool.map(lambda i: shared.put("lock", i, skip_if_exists=True), range(8)))
    assert sorted(won) == [False] * 7 + [True]
    assert shared["lock"] == won.index(True)


def test_names_and_their_errors():
    with pytest.raises(NotFoundError, match="dict nowhere does not exist"):
        hostd.Dict.from_name("nowhere").get("a")
    with pytest.raises(InvalidError, match="not a name"):
        hostd.Dict.from_name("a/b/c")
    with pytest.raises(InvalidError, match="cannot be made directly"):
        hostd.Dict()
    hostd.Dict.objects.create("named")
    with pytest.raises(AlreadyExistsError):
        hostd.Dict.objects.create("named")
    other = hostd.Dict.from_name("named", environment_name="other", create_if_missing=True)
    with pytest.raises(NotFoundError, match="environment other does not exist"):
        other["a"] = 1
    assert run_command_line(["environment", "create", "other"]) == 0
    other["a"] = 1
    named = hostd.Dict.from_name("named")
    assert "a" not in named
    assert named.info().name == "named"
    assert "named" in [found.name for found in hostd.Dict.objects.list()]
    assert pickle.loads(pickle.dumps(other))["a"] == 1
    hostd.Dict.delete("named")
    with pytest.raises(NotFoundError):
        named["a"]


def test_what_cannot_be_pickled_is_refused_by_name(shared):
    with pytest.raises(SerializationError, match="value of 'a'"):
        shared["a"] = (i for i in "abc")


def test_ephemeral_dict_goes_with_its_block():
    async def use():
        async with hostd.Dict.ephemeral() as scratch:
            await scratch.put.aio("a", 1)
            assert [key async for key in scratch.keys.aio()] == ["a"]
            return scratch

    gone = asyncio.run(use())
    with pytest.raises(NotFoundError):
        gone["a"]


def test_a_restarted_host_costs_a_moment(tmp_path, monkeypatch):
    with StateHost(tmp_path) as own:
        monkeypatch.setenv("HOSTD_SOCKET", str(own.socket))
        kept = hostd.Dict.from_name("kept", create_if_missing=True)
        kept["a"] = 1
        with ThreadPoolExecutor(1) as pool:
            restart = pool.submit(own.restart)
            for i in range(20):
                kept[i] = i
            restart.result()
        assert kept["a"] == 1
        assert len(kept) == 21
        Client.shared().close()
