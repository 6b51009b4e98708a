"""Groups, weights, guarantees and caps: changing them, showing them, and telling the scheduler."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace

import msgspec

from hostd.clock import Clock
from hostd.control.gpus.gpu_names import GPUNames
from hostd.errors import InvalidError, NotFoundError
from hostd.model.shares import GPU_HOURS_DAYS, ShareChange, ShareInfo, ShareKind
from hostd.scheduler.loop import Allocator
from hostd.scheduler.resources import CPU, SANDBOXES, Kind, amount
from hostd.scheduler.rules import DEFAULT, Party
from hostd.scheduler.shares import Shares as FairShares
from hostd.store import Store
from hostd.store.lab.shares import ChangeShare, DeleteShare

DAY_US = 86_400 * 1_000_000
_NAMES = {"user": r"[^\s/@][^\s/]{0,127}", "group": r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}"}
"""A user may be a Unix user, whose name is not ours to choose."""


@dataclass(frozen=True)
class Shares:
    """Changes the shares of users and groups, and gives them to the scheduler."""

    store: Store
    clock: Clock
    allocator: Allocator
    gpu_names: GPUNames

    async def load_rules(self) -> None:
        """Give the scheduler the rules and the policy as the state has them."""
        store, allocator = self.store, self.allocator
        async with allocator.reading_rules:  # Else an older reading could be the last to arrive.
            users, groups = await store.shares.rules("user"), await store.shares.rules("group")
            is_capped = any(each.gpu_hours_max for each in (*users.values(), *groups.values()))
            hours = await self._gpu_hours() if is_capped else {}
            names = await self.gpu_names.kinds_by_name()
            quotas = (await store.storage_quotas.all()).values()
            over = {each.user: each.excess for each in quotas if each.excess}
            rules = replace(
                allocator.rules, users=users, groups=groups, gpu_hours=hours, gpu_names=names
            )
            policy = store.policy
            rules = replace(
                rules,
                preempts=policy.preemption,
                preempts_functions=policy.preemption and policy.function_preemption,
                over_quota=over,
            )
            allocator.set_rules(rules)

    async def _gpu_hours(self) -> dict[str, float]:
        since_us = self.clock.wall_us() - (GPU_HOURS_DAYS - 1) * DAY_US
        return await self.store.accounting.held_gpu_hours(since_us)

    async def list_all(self) -> list[ShareInfo]:
        """Return each group with its members, then other users who have a rule or some usage."""
        hours, allocator = await self._gpu_hours(), self.allocator
        rules, ledger, usage = allocator.rules, allocator.ledger, allocator.history.usage.by_owner
        shares = FairShares(ledger, allocator.queue, rules)
        waiting = (owner for owner, _ in allocator.queue.lines)
        owners = {*rules.users, *usage, *ledger.held, *ledger.scavengers, *waiting}
        cores = {owner: amount(held, CPU) for owner, held in ledger.holdings.items()}
        sandboxes = {owner: amount(held, SANDBOXES) for owner, held in ledger.holdings.items()}

        def info(party: Party) -> ShareInfo:
            members = sorted(rules.members(party))

            def share(kind: Kind) -> float:
                return round(sum(shares.of(each, kind) for each in members), 2)

            return ShareInfo(
                kind=party.kind,
                name=party.name,
                rule=rules.of(party),
                members=members if party.kind == "group" else [],
                usage=rules.total(party, usage),
                gpu_hours=round(rules.total(party, hours), 2),
                gpus=round(rules.total(party, ledger.gpus_held), 2),
                cpu=rules.total(party, cores),
                gpus_share=share(ledger.all_gpus),
                cpu_share=share(CPU),
                sandboxes=round(rules.total(party, sandboxes)),
                sandboxes_share=share(SANDBOXES),
            )

        parties = [Party("group", name) for name in rules.groups] + [
            Party("user", o) for o in owners
        ]
        parties.sort(key=lambda each: (rules.top(each.name) if each.kind == "user" else each, each))
        return [info(each) for each in parties]

    async def change(self, kind: ShareKind, name: str, wanted: ShareChange) -> ShareInfo:
        """Set fields of a rule.

        Raises:
            InvalidError: the name is none, or a group shall be in a group.
            NotFoundError: the group that a user shall be in does not exist.
        """
        if not (re.fullmatch(_NAMES[kind], name) and name.isprintable()):
            raise InvalidError(f"{name[:80]!r} cannot be the name of a {kind}")
        if kind == "group" and wanted.group:
            raise InvalidError("a group cannot be in another group", hint="--group is for users")
        given = msgspec.to_builtins(wanted)
        fields = {
            key: getattr(DEFAULT, key) if value is None else value for key, value in given.items()
        }
        known = {each.name for each in await self.store.users.all()}
        known |= {each.name for each in await self.list_all() if each.kind == "user"}
        at_us = self.clock.wall_us()
        await self.store.propose(ChangeShare(at_us=at_us, subject=kind, name=name, fields=fields))
        await self.load_rules()
        notes = self._warnings() if wanted.gpus_guaranteed else []
        if kind == "user" and name not in known:
            notes.append(f"no user {name} is known; the rule holds for whoever comes by that name")
        found = (each for each in await self.list_all() if (each.kind, each.name) == (kind, name))
        if (info := next(found, None)) is None:
            raise NotFoundError(f"the rule of {kind} {name} was removed meanwhile")
        return msgspec.structs.replace(info, notes=notes)

    def _warnings(self) -> list[str]:
        """About guarantees that cannot be kept."""
        rules, gpus = self.allocator.rules, len(self.allocator.ledger.lab.gpus)
        tops = {*map(rules.top, rules.users), *(Party("group", name) for name in rules.groups)}
        notes = (
            [] if rules.preempts else ["preemption is off, so a guarantee waits for jobs to end"]
        )
        if (total := sum(map(rules.guaranteed, tops))) > gpus:
            notes.append(f"{total} GPUs are guaranteed in all, but the hosts have {gpus}")
        return notes

    async def delete(self, kind: ShareKind, name: str) -> None:
        """Remove a user's rule, or a group; NotFoundError."""
        if name not in await self.store.shares.rules(kind):
            raise NotFoundError(f"nothing is set for {kind} {name[:80]}", hint="hostctl share list")
        await self.store.propose(DeleteShare(at_us=self.clock.wall_us(), subject=kind, name=name))
        await self.load_rules()
