"""Keeps a new user from inheriting what an earlier holder of their name has left.

Work and objects are owned by name: in the state, in running containers and in each host's history.
So a name is refused for as long as it owns something, unless an admin hands all of that over.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager

from hostd.clock import Clock
from hostd.errors import ConflictError
from hostd.runtime.accounts import find_account, gid_of_group
from hostd.shared.names import ROOT_NAMES
from hostd.store import Store
from hostd.store.access import user_names
from hostd.store.access.unix_accounts import LinkUnixAccount


@asynccontextmanager
async def giving_names(
    store: Store, clock: Clock, names: Collection[str]
) -> AsyncIterator[list[str]]:
    """Surround the command that adds users. Yields the names that get no Unix account.

    Raises:
        ConflictError: a name that no user has still owns something.
    """
    taken = {row.name for row in await store.users.all()}.union(ROOT_NAMES)
    links = await store.unix_accounts.links()  # A deleted user leaves a link behind.
    fresh = []
    for name in sorted(set(names) - taken):
        # Jobs of sbatch belong to a Unix account, whose person may become a user later.
        owned = await store.user_names.owned_by(name, with_slurm_jobs=name in links)
        if not owned:
            fresh.append(name)
        elif name in links or not await asyncio.to_thread(is_host_admin, name):
            things = ", ".join(f"{kind}: {count:,}" for kind, count in owned.items())
            raise ConflictError(
                f"the name {name} still owns what its earlier holder has made ({things})",
                hint="give a new person another name; if the same person is back,"
                f" an admin runs hostctl user add {name} --inherit",
            )
    if fresh:
        await store.propose(user_names.ResetUserNames(at_us=clock.wall_us(), names=tuple(fresh)))
    without_account = [name for name in fresh if links.get(name) in (name, "")]
    yield without_account
    for name in without_account:
        await store.propose(LinkUnixAccount(at_us=clock.wall_us(), user_name=name, account=""))


async def note_departure(store: Store, clock: Clock, name: str, account: str) -> None:
    """Record the Unix account of a user who is about to be deleted, so that no namesake gets it."""
    await store.propose(LinkUnixAccount(at_us=clock.wall_us(), user_name=name, account=account))


def is_host_admin(name: str) -> bool:
    """Return whether a Unix account works under its own name on this host's socket. Blocks."""
    account = find_account(name)
    return account is not None and gid_of_group("hostd") in (account.gid, *account.groups)
