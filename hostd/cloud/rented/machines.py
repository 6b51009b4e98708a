"""Adds rented machines to the cluster, keeps this host's tunnels to them, and sends them away.

The modules that use paramiko are imported at their first use, because most labs never need them.
"""

from __future__ import annotations

import asyncio
import builtins
import importlib
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from hostd.clock import Clock, scaled
from hostd.cloud.bootstrap import instance
from hostd.cloud.bootstrap.user_data import new_pair
from hostd.cloud.controller.instance_boot import welcome_for
from hostd.config import Config
from hostd.errors import ConflictError, Error, TimeoutError
from hostd.ids import GUEST_PREFIX, HostId, new_id
from hostd.log import get_logger
from hostd.model import HostAddition
from hostd.peer import Cluster
from hostd.peer.guest_admission import admit_guest
from hostd.peer.host_names import free_name
from hostd.peer.joining import PORT, advertised_address
from hostd.store import HostRow, LabelHost, Sealer, Store
from hostd.store.cloud.guests import AdmitGuest
from hostd.store.cloud.rented import DropRental, RecordRental, Rental

if TYPE_CHECKING:
    from hostd.cloud.bootstrap.ssh import Login
    from hostd.cloud.rented.steps import Facts, Steps
    from hostd.cloud.rented.tunnel import Door, Tunnel

log = get_logger(__name__)

LOOK_S = 0.5
CONNECT_S = scaled(60.0)
FIND_S = scaled(20.0)
"""A known machine whose daemon has not answered by then is installed and started anew."""
UNDO_S = scaled(30.0)
CERTIFICATE_US = 10 * 365 * 86_400 * 1_000_000
"""A guest's certificate is never renewed. It is the removal of the host that ends its access."""
LISTEN = f"127.0.0.1:{PORT}"


def same_machine(
    hosts: Sequence[HostRow], *, address: str, host_key: str, claimed_id: str
) -> HostRow | None:
    """Return the host that a machine already is, or None if the machine is new.

    The id that it claims is not enough, since it could name any other guest. Nor is its host key,
    which all machines of one image may share.

    Raises:
        ConflictError: another machine was added at its address.
    """
    rented = [(row, row.rental) for row in hosts if row.rental is not None]
    for row, rental in rented:
        if rental.host_key == host_key and row.id == claimed_id:
            return row
    for row, rental in rented:
        if row.address == address and rental.host_key == host_key:
            return row
        if row.address == address:
            raise ConflictError(
                f"host {row.name} was added at {address}, and had another SSH host key",
                hint=f"if that machine is gone, remove it first: hostctl host remove {row.id}",
            )
    return None


class RentedMachines:
    """The rented machines, as one host of the lab deals with them. Use it from the event loop."""

    def __init__(
        self, config: Config, store: Store, clock: Clock, cluster: Cluster, sealer: Sealer
    ) -> None:
        self._config = config
        self._store = store
        self._clock = clock
        self._cluster = cluster
        self._sealer = sealer
        self._tunnels: dict[HostId, Tunnel] = {}
        self._logged: dict[HostId, str] = {}

    # --- tunnels, on every host of the lab --------------------------------------------------------

    async def keep_tunnels(self) -> None:
        """Keep a tunnel to each rented machine that the state names, until cancelled."""
        seen: list[HostRow] = []
        try:
            while True:
                rows = [row for row in self._cluster.hosts.values() if row.rental is not None]
                if rows != seen:
                    try:
                        await self._match_tunnels(rows)
                        seen = rows
                    except (Error, OSError) as error:
                        log.warning("no tunnel to a rented machine", why=str(error))
                        await asyncio.sleep(CONNECT_S)
                self._log_problems()
                await asyncio.sleep(LOOK_S)
        finally:
            for tunnel in self._tunnels.values():
                tunnel.close()

    async def _match_tunnels(self, rows: Sequence[HostRow]) -> None:
        await _load("tunnel")
        from hostd.cloud.rented.tunnel import Tunnel  # noqa: PLC0415

        doors = {row.id: self._door(row.address, row.rental) for row in rows if row.rental}
        for host_id, tunnel in list(self._tunnels.items()):
            if doors.get(host_id) != tunnel.door:
                self._tunnels.pop(host_id).close()
        for host_id in doors.keys() - self._tunnels.keys():
            self._tunnels[host_id] = Tunnel(doors[host_id])
        self._cluster.use_tunnels({key: each.address for key, each in self._tunnels.items()})

    def _door(self, address: str, rental: Rental) -> Door:
        from hostd.cloud.rented.tunnel import Door  # noqa: PLC0415

        return Door(
            address=address,
            account=rental.account,
            host_key=rental.host_key,
            private_key=self._sealer.open_text(rental.sealed_key)["private"],
        )

    def _log_problems(self) -> None:
        problems = {host_id: tunnel.problem for host_id, tunnel in self._tunnels.items()}
        for host_id, problem in problems.items():
            if problem and problem != self._logged.get(host_id):
                log.warning("a rented machine cannot be reached", host=host_id, why=problem)
        self._logged = problems

    def problem_of(self, host_id: HostId) -> str:
        """Return why this host's tunnel does not reach a machine, or nothing if it does."""
        tunnel = self._tunnels.get(host_id)
        return "" if tunnel is None else tunnel.problem

    # --- adding, on the leader --------------------------------------------------------------------

    async def add(self, login: Login, wanted: HostAddition, say: Callable[[str], None]) -> HostId:
        """Make a guest of a machine, or bring the record of one that is a guest up to date.

        Raises:
            AuthError: the machine's key is unknown, or it refuses the login, sudo or a tunnel.
            ConflictError: it cannot run containers, or hostd serves somebody else there.
            ConnectionError: it cannot be reached, or was lost.
        """
        await _load("steps")
        from hostd.cloud.rented.steps import logged_in  # noqa: PLC0415

        known_hosts = self._config.data_dir / "ssh" / "known_hosts"
        async with logged_in(login, known_hosts, say) as steps:
            trust = await self._cluster.found()
            facts = await steps.examine(trust.ca_certificate)
            known = same_machine(
                await self._store.hosts.all(),
                address=_address_of(steps),
                host_key=steps.host_key,
                claimed_id=facts.host_id,
            )
            host_id = known.id if known is not None else HostId(new_id(GUEST_PREFIX))
            rental = self._rental(steps, wanted, known)
            try:
                await self._set_up(steps, facts, host_id, rental, say)
            except Error, asyncio.CancelledError:
                if known is None:
                    with suppress(builtins.TimeoutError):
                        async with asyncio.timeout(UNDO_S):
                            await self._withdraw(host_id)
                            await steps.undo(facts, host_id)
                raise
        if wanted.labels:
            now_us = self._clock.wall_us()
            await self._store.propose(LabelHost(at_us=now_us, id=host_id, labels=wanted.labels))
        await self._cluster.refresh()
        say(f"it takes the work of {', '.join(rental.users) or 'all users'}")
        names = {each.name for each in await self._store.users.all()}
        for user in rental.users:
            if user not in names and not user.startswith("@"):
                say(f"warning: no user {user} is known yet; hostctl user list shows the users")
        return host_id

    def _rental(self, steps: Steps, wanted: HostAddition, known: HostRow | None) -> Rental:
        """A machine that is added again keeps its key, and its users unless others are named."""
        before = known.rental if known is not None else None
        if before is not None:
            sealed_key = before.sealed_key
        else:
            private, public = new_pair()
            sealed_key = self._sealer.seal_text({"private": private, "public": public})
        users = wanted.users
        if users is None:
            users = before.users if before is not None else ()
        return Rental(
            account=steps.login.user,
            host_key=steps.host_key,
            sealed_key=sealed_key,
            users=users,
            earlier_work=before.earlier_work if before is not None else (),
        )

    async def _set_up(
        self,
        steps: Steps,
        facts: Facts,
        host_id: HostId,
        rental: Rental,
        say: Callable[[str], None],
    ) -> None:
        address, peers = _address_of(steps), self._cluster.peers
        assert peers is not None, "the cluster was founded"
        await steps.authorize(self._sealer.open_text(rental.sealed_key)["public"], host_id)
        await asyncio.to_thread(self._door(address, rental).check)
        row = self._cluster.hosts.get(host_id)
        if row is not None and facts.host_id == host_id:
            say(f"waiting for the daemon of host {row.name} (at most {FIND_S:.0f} s)")
            if await self._find(row, address, rental):
                say(f"it is host {row.name} already, and its work goes on")
                return
        request = await steps.install(facts, self._config.cloud.bundle_dir, say)
        await self._record(host_id, rental)
        plain_name = re.sub(r"[^A-Za-z0-9._-]", "", facts.name) or "guest"
        admission = await admit_guest(
            self._cluster,
            self._store,
            self._clock,
            host_id=host_id,
            request=request,
            name=free_name(plain_name[:56], [each.name for each in self._cluster.hosts.values()]),
            site="",
            address=address,
            private_address="",
            ends_at_us=self._clock.wall_us() + CERTIFICATE_US,
        )
        say("starting hostd")
        await steps.start(welcome_for(self._config, admission, listen=LISTEN, address=LISTEN))
        say(f"waiting until the lab reaches it (at most {CONNECT_S:.0f} s)")
        try:
            await peers.wait_connected(host_id, timeout_s=CONNECT_S)
        except TimeoutError as error:
            why = self.problem_of(host_id) or "it did not answer"
            raise TimeoutError(
                f"hostd has started on {steps.login.host}, but the lab did not reach it: {why}",
                hint="check that its clock is right, and read journalctl -u hostd there",
            ) from error

    async def _find(self, host: HostRow, address: str, rental: Rental) -> bool:
        """Record how a known machine is reached, and return whether its daemon answers there."""
        await self._record(host.id, rental)
        # For a host that exists, this command changes only the address.
        await self._store.propose(
            AdmitGuest(
                at_us=self._clock.wall_us(),
                id=host.id,
                name=host.name,
                address=address,
                site="",
                private_address="",
                ends_at_us=0,
                labels={},
            )
        )
        await self._cluster.refresh()
        if (tunnel := self._tunnels.get(host.id)) is not None:
            tunnel.end_pauses()
        assert self._cluster.peers is not None
        try:
            await self._cluster.peers.wait_connected(host.id, timeout_s=FIND_S)
        except TimeoutError:
            return False
        return True

    async def _record(self, host_id: HostId, rental: Rental) -> None:
        now_us = self._clock.wall_us()
        await self._store.propose(RecordRental(at_us=now_us, id=host_id, rental=rental))

    async def _withdraw(self, host_id: HostId) -> None:
        """Take a machine whose addition has failed out of the state, if it got that far."""
        with suppress(Error):  # The first failure is the one to report.
            if (row := self._cluster.hosts.get(host_id)) is not None:
                await self._cluster.remove(row)
            await self.forget(host_id)

    # --- removing, on the leader ------------------------------------------------------------------

    async def dismiss(self, host: HostRow, *, keeps_data: bool) -> list[str]:
        """Have a machine delete hostd and the lab's key. Return what is left for the admin to do.

        This must precede the removal of the host, after which the lab has no tunnel to it.
        """
        assert host.rental is not None, host.id
        peers, notes = self._cluster.peers, []
        is_dismissed = has_no_key = False
        if peers is not None and host.id in peers.connected:
            with suppress(Error):
                order = instance.Dismissal(keeps_data)
                await peers.request(host.id, instance.DISMISS, order, instance.Nothing)
                is_dismissed = True
            await _load("tunnel")
            has_no_key = await asyncio.to_thread(self._door(host.address, host.rental).give_up_key)
        if not is_dismissed:
            notes.append(
                f"{host.name} did not answer, so it still has hostd and the files of its work;"
                " sudo /opt/hostd/uninstall.sh deletes them there"
            )
        elif keeps_data:
            notes.append(f"{host.name} keeps the files of its work in /var/lib/hostd")
        if not has_no_key:
            notes.append(
                f"delete the line with hostd-{host.id} from ~{host.rental.account}"
                f"/.ssh/authorized_keys on {host.name}"
            )
        return notes

    async def forget(self, host_id: HostId) -> None:
        """Delete the lab's key to a machine that is not a host any more."""
        await self._store.propose(DropRental(at_us=self._clock.wall_us(), id=host_id))


def _address_of(steps: Steps) -> str:
    return advertised_address(f":{steps.login.port}", steps.login.host)


async def _load(module: str) -> None:
    """Import a module in a thread, because paramiko would hold up the event loop."""
    await asyncio.to_thread(importlib.import_module, f"hostd.cloud.rented.{module}")
