"""What can happen to a log in etcd only: limits, lost answers, lost members, lost data."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import json
import os
import shutil

import pytest

from hostd.errors import (
    AuthError,
    ConfigError,
    ConflictError,
    ConnectionError,
    NotFoundError,
    StorageFullError,
    TimeoutError,
)
from hostd.store import recovery
from hostd.store.etcd import gateway, health, leading
from hostd.store.etcd import store as etcd_store
from hostd.store.keeping import tend_members
from tests.daemon_process import free_port
from tests.etcd import Etcd, make_certificates
from tests.integration.store.stores import DEADLINE_S, Proxy, Stores, until

MIB = 2**20


@pytest.fixture(autouse=True)
def _trims_soon(monkeypatch):
    monkeypatch.setattr(leading, "TRIM_S", 0.05)


async def in_thread(holds):
    """``until`` for a condition that blocks: the stores must go on meanwhile."""
    async with asyncio.timeout(DEADLINE_S):
        while not await asyncio.to_thread(holds):  # noqa: ASYNC110
            await asyncio.sleep(0.05)


async def found_by_doctor(config):
    return [(each.status, f"{each.found}; {each.fix}") for each in await health.findings(config)]


async def test_command_whose_answer_was_lost_is_applied_once(etcd, tmp_path):
    async with Stores(tmp_path, etcd.config(), proxies=True) as stores:
        [host] = await stores.grow(1)
        host.proxy.loses = b"/v3/kv/txn"
        await host.write("once")
        await host.write("next")
        assert (host.proxy.loses, await host.written()) == (b"", ["once", "next"])


async def test_append_of_a_leader_whose_lease_has_ended_is_refused(etcd, tmp_path):
    async with Stores(tmp_path, etcd.config(), proxies=True) as stores:
        [host] = await stores.grow(1)
        term = host.store.cluster.term
        host.cut()
        late = asyncio.ensure_future(host.write("late"))
        await until(lambda: any(b"/v3/kv/txn" in each for each in host.proxy.held))
        late.cancel()  # Or it would be sent again, to the next leader.
        # Nobody else appends, so the head is as the request expects: only the fence stops it.
        await asyncio.to_thread(etcd.ctl, "del", f"{host.store.etcd_log}/now/leader")
        host.heal()
        await host.write("next")
        assert (await host.written(), host.store.cluster.term > term) == (["next"], True)


async def test_two_labs_on_one_etcd_know_nothing_of_each_other(etcd, tmp_path):
    config = etcd.config(prefix="/labs/")
    async with Stores(tmp_path / "1", config) as one, Stores(tmp_path / "2", config) as two:
        hosts = [*await one.grow(1), *await two.grow(1)]
        await asyncio.gather(hosts[0].write("one"), hosts[1].write("two"))
        assert [await host.written() for host in hosts] == [["one"], ["two"]]
        heads = [key for key in etcd.keys("/labs/") if key.endswith("/head")]
        assert heads == sorted(f"{host.store.etcd_log}/now/head" for host in hosts)


async def test_state_of_the_other_engine_is_refused_and_stays_as_it_is(etcd, tmp_path):
    for own, other in ((None, etcd.config()), (etcd.config(), None)):
        async with Stores(tmp_path / str(own is None), own) as stores:
            [host] = await stores.grow(1)
            await stores.grow(1, votes=False)
            await host.write("kept")
            await host.close()
            stores.etcd = other
            with pytest.raises(ConfigError, match="store.engine is") as refused:
                await host.open()
            assert "backup and restore" in refused.value.hint
            stores.etcd = own
            assert await (await host.open()).read("kept") == "x"


@pytest.mark.long
async def test_any_one_host_goes_on_and_a_removed_one_reads_no_more(etcd, tmp_path):
    async with Stores(tmp_path, etcd.config()) as stores:
        [first] = await stores.grow(1)
        second, third, worker = await stores.grow(3, votes=False)
        members = [host.store.identity for host in stores.hosts]
        async with asyncio.timeout(DEADLINE_S):
            while len(first.store.cluster.membership.voters) < 3:
                await tend_members(first.store, members, workers=members[3:])
        # A host that is behind never reads its removal, since etcd keeps no entries for it.
        await worker.store.barrier(timeout_s=DEADLINE_S)
        await stores.remove(worker)
        await until(lambda: not worker.store.cluster.leader)
        await first.close()
        await second.close()
        await third.write("alone")
        with pytest.raises(TimeoutError):
            await worker.store.barrier(timeout_s=1)
        assert await worker.store.images.layer("alone") is None
        while await tend_members(third.store, members[2:3]):
            pass
        assert third.store.cluster.membership.everyone == (members[2],)


@pytest.mark.long
async def test_a_host_that_missed_its_removal_reads_no_more(etcd, tmp_path):
    async with Stores(tmp_path, etcd.config()) as stores:
        [first] = await stores.grow(1)
        [worker] = await stores.grow(1, votes=False)
        await worker.close()
        await first.write("missed")
        await stores.remove(worker)
        await in_thread(lambda: len(etcd.keys(f"{first.store.etcd_log}/log/")) == 1)
        await worker.open()
        with pytest.raises(TimeoutError):
            await worker.store.barrier(timeout_s=5)
        assert await worker.store.images.layer("missed") is None


@pytest.mark.long
async def test_etcd_keeps_what_an_absent_host_lacks_up_to_a_limit(etcd, tmp_path, monkeypatch):
    monkeypatch.setattr(leading, "KEPT_BYTES_MAX", MIB // 2)
    async with Stores(tmp_path, etcd.config()) as stores:
        first, away = await stores.grow(2)
        log = first.store.etcd_log
        for value, is_copied in (("x", False), ("x" * (MIB // 100), True)):
            await in_thread(lambda: len(etcd.keys(f"{log}/log/")) == 1)
            await away.close()
            away.copies = 0
            for number in range(100):  # More than one page.
                await first.write(f"{is_copied}{number}", value)
            await in_thread(
                lambda copied=is_copied: (len(etcd.keys(f"{log}/log/")) < 100) == copied
            )
            await asyncio.to_thread(etcd.compact)
            await away.open()
            assert await away.written() == await first.written()
            assert bool(away.copies) == is_copied


@pytest.mark.long
async def test_commands_pass_a_lower_limit_of_requests(tmp_path):
    with Etcd(tmp_path / "etcd", "--max-request-bytes=50000") as etcd:
        async with Stores(tmp_path, etcd.config()) as stores:
            first, second = await stores.grow(2)
            await first.write("large", large := os.urandom(MIB // 4).hex())
            assert await second.read("large") == large
            await first.write("small")
            await in_thread(lambda: not etcd.keys(f"{first.store.etcd_log}/parts/"))


@pytest.mark.long
@pytest.mark.parametrize("compacts", [True, False])
async def test_history_of_etcd_is_compacted_unless_forbidden(tmp_path, monkeypatch, compacts):
    monkeypatch.setattr(leading, "HISTORY_BYTES", 1)
    with Etcd(tmp_path / "etcd") as etcd:
        async with Stores(tmp_path, etcd.config(compacts=compacts)) as stores:
            [host] = await stores.grow(1)
            for number in range(4):
                await host.write(str(number))
                await in_thread(lambda: len(etcd.keys(f"{host.store.etcd_log}/log/")) == 1)
            assert (etcd.ctl("get", "--rev=2", "--prefix", "/") == "") == compacts


@pytest.mark.long
async def test_full_etcd_refuses_commands_and_loses_none(tmp_path):
    with Etcd(tmp_path / "etcd", f"--quota-backend-bytes={2 * MIB}") as etcd:
        async with Stores(tmp_path, etcd.config(compacts=False)) as stores:
            [host] = await stores.grow(1)
            keys, value = [], "v" * (MIB // 16)

            async def fill():
                while not is_freed:
                    with contextlib.suppress(StorageFullError):
                        await host.write(key := str(len(keys)), value)
                        keys.append(key)
                    await asyncio.sleep(0.01)

            is_freed, filling = False, asyncio.ensure_future(fill())
            await until(lambda: isinstance(host.store.problem, StorageFullError))
            with pytest.raises(StorageFullError, match="quota") as refused:
                await host.write("refused")
            assert "alarm disarm" in refused.value.hint
            assert await host.read("0") == value
            assert any("NOSPACE" in text for _, text in await found_by_doctor(etcd.config()))
            is_freed = True
            await in_thread(lambda: etcd.free() or filling.done())
            await filling
            assert await host.written() == keys


@pytest.mark.long
async def test_slow_etcd_is_given_more_time(etcd, tmp_path):
    async with Stores(tmp_path, etcd.config(), proxies=True) as stores:
        await stores.grow(1)
        [far] = await stores.grow(1, votes=False)
        far.proxy.delay_s = 1.2 * gateway.SILENT_S
        await far.write("large", large := "v" * (MIB // 2))
        assert await far.read("large") == large


@pytest.mark.long
async def test_members_of_etcd_may_die_hang_and_all_restart(tmp_path):
    places = {f"127.0.0.{n}": () for n in (1, 2, 3)}
    with Etcd(tmp_path / "etcd", places=places, tls=True) as etcd:
        async with Stores(tmp_path, etcd.config()) as stores:
            first, second = await stores.grow(2)
            etcd.members[0].kill()
            await second.write("one is dead")
            found = await found_by_doctor(etcd.config())
            assert any(etcd.members[0].url in text for _, text in found)
            await asyncio.to_thread(etcd.start)
            with etcd.members[1].stopped():
                await second.write("one hangs")
            etcd.kill()
            await until(lambda: not first.store.cluster.leader and second.store.problem)
            with pytest.raises(TimeoutError, match="etcd does not answer"):
                await second.store.barrier(timeout_s=0.1)
            await second.close()
            await second.open()  # One of several hosts starts without etcd.
            await asyncio.gather(second.write("all were dead"), asyncio.to_thread(etcd.start))
            assert await first.written() == ["one is dead", "one hangs", "all were dead"]


@pytest.mark.long
async def test_etcd_that_went_back_in_time_is_refused_by_all_until_one_recovers(tmp_path):
    with Etcd(tmp_path / "etcd") as etcd:
        async with Stores(tmp_path / "old", etcd.config()) as stores:
            ahead, behind = await stores.grow(2)
            await behind.write("saved")
            await behind.close()
            await asyncio.to_thread(etcd.ctl, "snapshot", "save", str(tmp_path / "saved"))
            await ahead.write("acknowledged")
            await asyncio.to_thread(etcd.restore, tmp_path / "saved")
            await until(lambda: isinstance(ahead.store.problem, ConflictError))
            await ahead.close()
            await behind.open()
            await until(lambda: behind.store.problem)
            with pytest.raises(TimeoutError, match="lost the end of the log") as refused:
                await behind.write("without it", timeout_s=0.1)
            assert ahead.store.identity in str(refused.value)
            assert "hostd recover" in refused.value.hint
            recovery.recover(ahead.path)
            await (await ahead.open()).write("recovered")
            assert await ahead.written() == ["saved", "acknowledged", "recovered"]


@pytest.mark.long
async def test_host_alone_does_not_start_on_an_etcd_without_its_log(etcd, tmp_path):
    async with Stores(tmp_path, etcd.config()) as stores:
        [host] = await stores.grow(1)
        await host.write("kept")
        await host.close()
        with Etcd(tmp_path / "other") as other:
            stores.etcd = other.config()
            with pytest.raises(NotFoundError, match="does not have this cluster's log"):
                await host.open()
            assert other.keys("/") == []
            stores.etcd = other.config(endpoints=f"{other.members[0].url},{etcd.members[0].url}")
            assert any("different" in text for _, text in await found_by_doctor(stores.etcd))
        stores.etcd = etcd.config()
        assert await (await host.open()).read("kept") == "x"


@pytest.mark.long
async def test_wrong_certificates_are_told_and_renewed_ones_are_taken(tmp_path, monkeypatch):
    (other := tmp_path / "other").mkdir()
    make_certificates(other, ["127.0.0.1"])
    with Etcd(tmp_path / "etcd", tls=True) as etcd:
        foreign = {"certificate": f"{other}/client.pem", "key": f"{other}/client.key"}
        async with Stores(tmp_path, None) as stores:
            host = stores.new()
            for changes, kind, words in (
                ({"ca_bundle": f"{other}/ca.pem"}, ConnectionError, "store.ca_bundle"),
                ({"ca_bundle": f"{other}/none"}, ConfigError, "PEM"),
                ({"key": foreign["key"]}, ConfigError, "PEM"),
                ({"certificate": "", "key": ""}, ConnectionError, "certificates"),
                (foreign, ConnectionError, "certificates"),
                ({"endpoints": f"https://127.0.0.1:{free_port()}"}, ConnectionError, "endpoints"),
            ):
                stores.etcd = etcd.config(**changes)
                with monkeypatch.context() as patch, pytest.raises(kind) as refused:
                    patch.setattr(etcd_store, "START_S", 0)
                    await host.open()
                assert words in refused.value.hint
                status, text = (await found_by_doctor(stores.etcd))[0]
                assert (status, words in text) == ("fail", True)
            assert recovery.survey(host.path).etcd_log == ""
            stores.etcd = etcd.config()
            await stores.hosts[0].open()
            joining = stores.new()
            stores.etcd = etcd.config(**foreign)
            await stores._admit(await joining.open(joins=True), votes=False)
            await until(lambda: joining.store.problem)
            for name in ("client.pem", "client.key"):
                shutil.copy(etcd.folder / name, other)
            await joining.write("renewed")
            assert [status for status, _ in await found_by_doctor(stores.etcd)] == ["ok"]


def enable_authentication(etcd, tmp_path):
    """Make the user of docs/reference/etcd.md; return its settings."""
    (password := tmp_path / "password").write_text("secret\n")
    for words in (
        "user add root:other",
        "user grant-role root root",
        "role add lab",
        "role grant-permission --prefix lab readwrite /hostd/",
        "user add lab:secret",
        "user grant-role lab lab",
        "auth enable",
    ):
        etcd.ctl(*words.split())
    return etcd.config(user="lab", password_file=str(password))


async def test_etcd_that_reserves_compaction_and_status_for_root_is_reported(tmp_path, monkeypatch):
    """The proxy gives an older etcd the refusals of 3.6.9."""
    errors = []
    monkeypatch.setattr(leading.log, "error", lambda text, **fields: errors.append(fields["hint"]))
    monkeypatch.setattr(leading, "HISTORY_BYTES", 1)
    with Etcd(tmp_path / "etcd", "--bcrypt-cost=4") as etcd:
        config, proxy = enable_authentication(etcd, tmp_path), Proxy(etcd.members[0].url)
        proxy.for_root = (b"/v3/kv/compaction", b"/v3/maintenance/status")
        config = dataclasses.replace(config, endpoints=await proxy.start())
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(proxy.close)
            stores = await stack.enter_async_context(Stores(tmp_path, config))
            (well, _), (status, text) = await found_by_doctor(config)
            assert (well, status) == ("ok", "warn")
            assert text.endswith(f"compact its history; {gateway.COMPACTION_HINT}")
            left_to_etcd = dataclasses.replace(config, compacts=False)
            assert [status for status, _ in await found_by_doctor(left_to_etcd)] == ["ok"]

            [host] = await stores.grow(1)
            async with asyncio.timeout(DEADLINE_S):
                while not errors:
                    await host.write("more")
            assert errors == [gateway.COMPACTION_HINT]


async def test_doctor_compacts_nothing_and_warns_before_etcd_is_full(etcd, monkeypatch):
    revision = json.loads(etcd.ctl("put", "-w", "json", "/other", "old"))["header"]["revision"]
    etcd.ctl("put", "/other", "new")
    assert not any(
        "quota" in text or "compact" in text for _, text in await found_by_doctor(etcd.config())
    )
    assert etcd.ctl("get", f"--rev={revision}", "--print-value-only", "/other") == "old\n"
    monkeypatch.setattr(health, "NEARLY_FULL", 1e-9)
    assert any("quota of 2048" in text for _, text in await found_by_doctor(etcd.config()))


@pytest.mark.long
async def test_user_of_etcd_needs_rights_on_the_prefix_only(tmp_path):
    with Etcd(tmp_path / "etcd", "--bcrypt-cost=4", tls=True) as etcd:
        right = enable_authentication(etcd, tmp_path)
        async with Stores(tmp_path, None) as stores:
            host = stores.new()
            for changes in ({"user": ""}, {"user": "root"}, {"prefix": "/other"}):
                stores.etcd = dataclasses.replace(right, **changes)
                with pytest.raises(AuthError, match="etcd refuses this host"):
                    await host.open()
            stores.etcd = right
            await host.open()
            [second] = await stores.grow(1)
            await second.write("before")
            etcd.kill()
            etcd.members[0].start()
            await second.write("after a restart")
            assert await host.written() == ["before", "after a restart"]
            right = dataclasses.replace(
                right, compacts=False
            )  # Newer versions reserve it for root.
            assert [status for status, _ in await found_by_doctor(right)] == ["ok"]
