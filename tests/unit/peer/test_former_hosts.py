"""A removed host is remembered for as long as it could show a valid certificate."""

from types import SimpleNamespace

from hostd.peer.trust import HOST_DAYS
from hostd.store import AdmitHost, Housekeeper, SetHostState

DAY_US = 86_400 * 1_000_000


async def test_a_removed_worker_is_forgotten_after_its_certificate_and_a_member_never(host):
    roles = {"member": "member", "worker": "worker", "stays": "worker"}
    for name, role in roles.items():
        token = await host.token(role=role)
        await host.store.propose(
            AdmitHost(
                at_us=1,
                id=f"ho-{name}",
                name=name,
                address="",
                token_id=token.id,
                secret_hash=token.secret_hash,
            )
        )
    for name in ("member", "worker"):
        await host.store.propose(SetHostState(at_us=2, id=f"ho-{name}", state="removed"))

    async def known_on(day):
        await Housekeeper(host.store, SimpleNamespace(wall_us=lambda: day * DAY_US)).sweep()
        assert not await host.store.former_workers.is_due(day * DAY_US)
        return {row.name for row in await host.store.hosts.all(removed=True)} & set(roles)

    assert await known_on(0) == await known_on(HOST_DAYS + 1) == {"member", "worker", "stays"}
    assert await known_on(HOST_DAYS + 3) == await known_on(9_999) == {"member", "stays"}
