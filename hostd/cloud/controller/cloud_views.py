"""Pools, launches and costs as the API shows them, and what is wrong with them."""

from __future__ import annotations

from hostd.cloud.controller.cloud_controller import Controller
from hostd.cloud.controller.cloud_troubles import STUCK_US
from hostd.model import DoctorCheck
from hostd.model.cloud import Costs, DayCost, LaunchInfo, PoolInfo, Spending, egress_price_of
from hostd.scheduler.pools import first_cost
from hostd.shared.units import spell_duration
from hostd.store.cloud.cloud_records import CloudRecords, LaunchRow, PoolRow
from hostd.store.cloud.cloud_spending import DAY_US, HOUR_US, date_of

GONE_SHOWN = 20
DAYS_SHOWN = 62


def launch_info(controller: Controller, row: LaunchRow) -> LaunchInfo:
    """A launch, gone or not."""
    parts, instance, reason = controller.parts, row.instance, row.reason
    now_us, account = parts.clock.wall_us(), parts.allocator.ledger.accounts.get(row.host_id)
    if not row.has_reached("ready"):
        reason += f"; {controller.launches.progress(row)}"
    elif row.phase == "terminating" and row.trouble:
        reason += f"; {row.trouble}"
    is_gone = row.phase == "gone"
    paid_us = min(now_us, row.paid_until_us) - row.created_at_us
    return LaunchInfo(
        id=row.id,
        pool=row.pool,
        purpose=row.purpose,
        user=row.user,
        phase=row.phase,
        reason=reason,
        offer=row.request.offer,
        instance_id=instance.id if instance else "",
        public_address=instance.public_address if instance else "",
        host_id=row.host_id,
        created_at_us=row.created_at_us,
        gone_at_us=row.phases[-1].at_us if is_gone else None,
        phases=list(row.phases),
        steps=list(row.steps or controller.launches.steps.get(row.id, ())),
        lease_until_us=row.lease_until_us,
        cost=round(row.request.offer.price * paid_us / HOUR_US + (row.traffic_dollars or 0), 6),
        containers=len(account.allocations) if account is not None else 0,
        sent_to_lab_bytes=row.sent_to_lab_bytes
        if is_gone
        else controller.leases.traffic.sent_bytes(row),
        console=row.console,
    )


async def pool_info(controller: Controller, records: CloudRecords, row: PoolRow) -> PoolInfo:
    """A pool with its launches."""
    pool, books = row.pool, controller.books
    gone = await records.gone(pool.name, GONE_SHOWN)
    state, live = controller.pool_state(row), books.of_pool(pool.name)
    is_used_up = state.left_to("") < min(map(first_cost, row.offers), default=0)
    day, month = books.uses(pool, "").values()
    return PoolInfo(
        pool=pool,
        state="removing"
        if row.removed_at_us
        else "paused"
        if pool.is_paused
        else "budget_used_up"
        if is_used_up
        else "active",
        reason=state.halt or ("budget used up" if is_used_up else ""),
        instances=len(live),
        price=round(sum(each.request.offer.price for each in live), 6),
        boot_s=state.boot_s,
        day=day,
        month=month,
        offers=[each.offer for each in state.machines],
        rests=list(state.rests.values()),
        launches=[launch_info(controller, each) for each in (*reversed(live), *gone)],
        egress_price=egress_price_of(pool),
        link_bytes_per_s=state.link_bytes_per_s,
    )


async def costs(controller: Controller, records: CloudRecords, user: str | None) -> Costs:
    """Of all pools, with all their users or with one."""
    books, now_us = controller.books, controller.parts.clock.wall_us()
    today = now_us // DAY_US
    booked = await records.booked(today - DAYS_SHOWN)
    sent = await records.sent_to_lab_bytes((today - date_of(today).day + 1) * DAY_US)
    for live in books.launches.values():  # A row has the count of its last booking.
        since = launch_info(controller, live).sent_to_lab_bytes - live.sent_to_lab_bytes
        sent[live.pool] = sent.get(live.pool, 0) + since
    spending = []
    for name, row in books.pools.items():
        for each in books.users(name):
            if not each or user in (None, each):
                day, month = books.uses(row.pool, each).values()
                spending.append(Spending(pool=name, user=each, day=day, month=month))
    reserved = {each.pool: each.day.reserved for each in spending if not each.user}
    days = [
        DayCost(pool=pool, day=str(date_of(number)), dollars=dollars)
        for pool, who, number, amount in booked
        if not who and number <= today
        if (dollars := round(amount - reserved.get(pool, 0) * (number == today), 6)) > 0
    ]
    return Costs(spending=spending, days=days, sent_to_lab_bytes=sent)


def findings(controller: Controller) -> list[DoctorCheck]:
    """For ``cluster check``: instances that do not end, and pools that cannot work."""
    books, now_us, checks = controller.books, controller.parts.clock.wall_us(), []
    for row in books.launches.values():
        if row.phase == "terminating" and (age_us := now_us - row.phases[-1].at_us) > STUCK_US:
            offer, name = row.request.offer, row.instance.id if row.instance else row.id
            found = f"{name} of pool {row.pool} has not ended in {spell_duration(age_us / 1e6)}"
            checks.append(
                DoctorCheck(
                    id="instance",
                    status="fail",
                    found=found + (row.trouble and f": {row.trouble}"),
                    why=f"it may still cost ${offer.price:g} an hour",
                    fix=f"terminate {row.id} in {offer.zone} in the cloud's console;"
                    f" hostctl cloud check {row.pool}",
                )
            )
    for name, pool in books.pools.items():
        failure = controller.listings.failures.get(name)
        if failure or pool.pause_reason:
            checks.append(
                DoctorCheck(
                    id="pool",
                    status="warn",
                    found=f"pool {name} "
                    + (
                        f"cannot be listed: {failure}"
                        if failure
                        else f"is paused: {pool.pause_reason}"
                    ),
                    why="stray instances are not found" if failure else "it launches nothing",
                    fix=f"hostctl cloud check {name}",
                )
            )
    if books.pools and not checks:
        found = f"{len(books.launches)} instances in {len(books.pools)} pools; none is stuck"
        checks.append(DoctorCheck(id="cloud", status="ok", found=found))
    return checks
