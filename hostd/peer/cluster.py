"""This host's place in its cluster: alone at first, then one of many.

A host that was always alone has no CA, no certificate and no open port. The first join token makes
them (``found``); from then on the host listens for others and keeps a connection to each.

The list of hosts is in the replicated state. It is read again when the state has changed, and tells
whom to dial and whom to refuse. A guest has no such list: it is dialled, and takes the host that
claimed its containers last for the leader.
"""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import socket
from collections.abc import Callable, Collection
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from hostd import __version__
from hostd.clock import scaled
from hostd.errors import (
    AuthError,
    ConflictError,
    ConnectionError,
    Error,
    NotFoundError,
    TimeoutError,
)
from hostd.ids import HostId, is_guest, new_id
from hostd.log import get_logger
from hostd.model.health import Condition
from hostd.peer import deputies, installer
from hostd.peer.agreed_clock import AgreedClock
from hostd.peer.connection import UNKNOWN_EPOCH, Hello
from hostd.peer.fence import Fence
from hostd.peer.host_names import free_name, unique_names
from hostd.peer.joining import (
    HOSTS,
    PKI,
    SHARED_BY_ALL,
    JoinReply,
    JoinRequest,
    advertised_address,
    own_address,
    parse_address,
    require_engine,
    require_release,
)
from hostd.peer.late_renewal import LateRenewal, renew_late
from hostd.peer.leader_contact import LeaderContact
from hostd.peer.pace import FailedSignIns
from hostd.peer.peers import Peers
from hostd.peer.port import HostsPort
from hostd.peer.relay import Relay
from hostd.peer.replication import LogTransport
from hostd.peer.token import JoinToken
from hostd.peer.trust import (
    CA_KEY,
    HOST_CERTIFICATE,
    Trust,
    host_of,
    name_in_certificate,
    write_secret,
)
from hostd.store import (
    AddToken,
    AdmitHost,
    FoundCluster,
    HostRole,
    RecordHost,
    SetHostState,
)
from hostd.store.keeping import keep_members
from hostd.store.stalls import STALL_WAIT_S

if TYPE_CHECKING:
    from hostd.clock import Clock
    from hostd.config import Config
    from hostd.store import HostRow, Store

log = get_logger(__name__)

LOOK_S = 0.02
"""How often who waits for a leader looks again: elections take about a second."""
LEADER_WAIT_S = 15.0
JOIN_WAIT_S = 60.0
REFRESH_S = 0.5
"""How often the list of hosts is compared with the state; it is read only when that has changed."""
RENEW_S = 60.0
GREET_S = 10.0
"""How often hosts tell each other their address, name and time."""
ALONE_S = 5.0
"""A host that leads and reaches nobody for so long believes its own clock."""
ASK_MEMBERS_S = 3.0
"""A host that could lead alone waits so long at its start for hosts that do not answer."""
SHARED_BY_MEMBERS = (f"{PKI}/{CA_KEY}",)
ADMIT, RENEW, LEAVE = "host.admit", "host.renew", "host.leave"


class Renewal(msgspec.Struct, frozen=True):
    """A host's signing request, or its new certificate."""

    pem: str


class Farewell(msgspec.Struct, frozen=True):
    """A host asks to be let go; the answer is the same."""


class Cluster:
    """The cluster as this host sees it. Use it from the event loop."""

    def __init__(self, *, config: Config, store: Store, host_id: HostId, clock: Clock) -> None:
        self.host_id = host_id
        self.is_guest = is_guest(host_id)
        self._followed: tuple[int, HostId | None] = 0, None
        """Of a guest: the latest term, and its leader."""
        self.peers: Peers | None = None
        """None while this host has always been alone."""
        self.relay: Relay | None = None
        self.hosts: dict[HostId, HostRow] = {}
        """As the state has them, without removed ones."""
        self.hosts_changed: Callable[[], None] = lambda: None
        """Called when ``hosts`` is different."""
        self.conditions: dict[HostId, tuple[Condition, ...]] = {}
        """What each host, this one included, has last reported about its disks and mounts."""
        self.may_be_practice = False
        """Whether the lab was restored, and no admin has resumed its backups since."""
        self.leads = False
        """Whether this host answers as the leader; the daemon sets it when it is ready to."""
        self._config = config
        self._store = store
        self._clock = clock
        self.agreed_clock = (
            clock if isinstance(clock, AgreedClock) else AgreedClock(clock, config.data_dir)
        )
        self._alone_since_us = clock.monotonic_us()
        self.contact = LeaderContact(config.data_dir, clock)
        self.heard_exits = deputies.HeardExits(clock)
        self.fence = Fence(config.data_dir, store)
        self._pki = config.data_dir / PKI
        self.trust: Trust | None = None
        """None while this host has always been alone."""
        self.sign_ins = FailedSignIns(clock, lambda _: None)
        """The API puts its own here, which records events."""
        self._port: HostsPort | None = None
        self._offers: list[Callable[[Peers], None]] = []
        self._removed: set[HostId] = set()
        self._tunnels: dict[HostId, str] = {}
        self._applied = -1
        self._founding = asyncio.Lock()
        self._admitting = asyncio.Lock()
        self._tasks: asyncio.TaskGroup | None = None
        self._runs = asyncio.Event()
        self._ready = asyncio.Event()
        self._has_peers = asyncio.Event()
        self._running: asyncio.Task[None] | None = None

    def offer(self, register: Callable[[Peers], None]) -> None:
        """Let ``register`` add services for other hosts, as soon as there can be any."""
        self._offers.append(register)
        if self.peers is not None:
            register(self.peers)

    def unwell_hosts(self) -> frozenset[HostId]:
        """Return the hosts whose data disk or state does not answer, or fails."""
        return frozenset(
            host_id
            for host_id, conditions in self.conditions.items()
            if any(each.affects_host for each in conditions)
        )

    def _note_unwell_members(self) -> None:
        now_us = self._clock.wall_us()
        self._store.note_unwell(
            {
                row.member: (now_us - each.since_us) / 1e6
                for row in self.hosts.values()
                for each in self.conditions.get(row.id, ())
                if each.affects_host
            }
        )

    # --- life -----------------------------------------------------------------------------------

    def begin(self) -> None:
        """Vote from now on; ``run`` follows when this host can do more for the others."""
        self._store.only_vote()
        self._running = asyncio.get_running_loop().create_task(self._run())

    async def ask_members(self) -> None:
        """If this host needs nobody's vote, first ask the others whether the lab has moved on."""
        voters = self._store.cluster.membership.voters
        if self._store.identity not in voters or self._store.voters_needed(len(voters)) > 1:
            return
        await self.refresh()
        others = {e for e in self._addresses() if e != self.host_id and not is_guest(e)}
        # Counting the looks leaves out the time in which a busy machine did not run this process.
        for _ in range(round(ASK_MEMBERS_S / LOOK_S)):
            if self.fence.is_up or others <= (self.peers.tried if self.peers else set()):
                break
            await asyncio.sleep(LOOK_S)
        await self.fence.sync()

    def _stated_epoch(self) -> int:
        """A host that has just joined takes its epoch from the leader, together with the state."""
        return self._store.epoch if self._store.cluster.membership.everyone else UNKNOWN_EPOCH

    def _hear_witness(self, witness: HostId, epoch: int, is_removed: bool) -> None:
        assert self.peers is not None
        if is_guest(witness) or witness == self.host_id or witness not in self._addresses():
            return
        own, other = (self.hosts[e].name if e in self.hosts else e for e in (self.host_id, witness))
        self.fence.judge(witness, epoch, is_removed=is_removed, names=(own, other))
        if self.fence.is_up:
            self.peers.disconnect(ConnectionError(f"host {self.host_id} is fenced"))

    async def run(self) -> None:
        """Keep connections, members and certificates until ``close``; raises what goes wrong."""
        if self._running is None:
            self.begin()
        assert self._running is not None
        self._store.stand()
        self._ready.set()
        self.contact.search_again()
        # Other parts write their last words into the state when they end: the vote of this host
        # and its connections stay for as long as the store.
        await asyncio.shield(self._running)

    async def close(self) -> None:
        """End all connections."""
        if self._running is not None:
            self._running.cancel()
            await asyncio.wait([self._running])

    async def _run(self) -> None:
        try:
            async with asyncio.TaskGroup() as self._tasks:
                self._runs.set()
                self._tasks.create_task(self._watch_leader())
                await self.refresh()
                if Trust.exists(self._pki):
                    await self.found()
                self._tasks.create_task(keep_members(self._store, self._members, self._workers))
                while True:
                    await self.refresh()
                    await self.fence.sync()
                    self._compare_clocks()
                    self._note_unwell_members()
                    if self.is_elected:
                        with contextlib.suppress(Error):  # The disk is full, or the majority lost.
                            await self._record_hosts()
                    await asyncio.sleep(REFRESH_S)
        finally:
            self._tasks = None
            if self.relay is not None:
                self.relay.close()
            if self._port is not None:
                await self._port.close()

    async def refresh(self) -> None:
        """Read the list of hosts when the state has changed."""
        applied = self._store.statistics().applied
        if applied == self._applied:
            return
        if self._store.epoch:
            plan = (await self._store.backups.read())[0].plan
            is_plan_paused = plan is not None and plan.is_paused
            self.may_be_practice = is_plan_paused or self._store.policy.is_paused
        rows = await self._store.hosts.all(removed=True)
        self._applied = applied
        self._removed = {row.id for row in rows if row.state == "removed"}
        before, self.hosts = self.hosts, {row.id: row for row in rows if row.state != "removed"}
        if self.hosts != before:
            self.hosts_changed()
            self._name_members_to_deputy()
        if self.peers is not None and not self.is_guest:
            self.peers.know(self._dialled_addresses())

    def _name_members_to_deputy(self) -> None:
        addresses = {
            key: address
            for key, address in self._direct_addresses().items()
            if key != self.host_id and self.hosts[key].role == "member"
        }
        if self.is_guest or not Trust.exists(self._pki):
            return
        try:
            members = deputies.Members(addresses, str(self._pki.absolute()))
            deputies.write_members(self._config.run_dir, members)
        except OSError as error:
            log.warning("the deputy may not reach the leader", why=str(error))

    def use_tunnels(self, tunnels: dict[HostId, str]) -> None:
        """Dial the rented machines at these addresses on this host's loopback."""
        self._tunnels = tunnels
        if self.peers is not None and not self.is_guest:
            self.peers.know(self._dialled_addresses())

    def _dialled_addresses(self) -> dict[HostId, str]:
        tunnels = {key: where for key, where in self._tunnels.items() if key in self.hosts}
        return self._addresses() | tunnels

    def _addresses(self) -> dict[HostId, str]:
        """Where the others are; the state of a host that has just joined does not know them."""
        addresses = self._direct_addresses()
        path = self._config.data_dir / HOSTS
        if self.host_id not in addresses and path.exists():
            told = msgspec.json.decode(path.read_bytes(), type=dict[HostId, str])
            addresses = {**told, **addresses}
        return addresses

    def _direct_addresses(self) -> dict[HostId, str]:
        """Rented machines are left out, because their addresses are those of their sshd."""
        rows = self.hosts.values()
        return {row.id: row.address for row in rows if row.address and row.rental is None}

    async def _record_hosts(self) -> None:
        """Write into the state who and where the hosts are, as they say themselves. Leader only."""
        address = self.address if self.peers is not None else ""
        hellos = [e for e in self.peers.hellos() if e[0] in self.hosts] if self.peers else []
        names = {row.id: row.name for row in self.hosts.values()}
        names.setdefault(self.host_id, socket.gethostname())
        names = unique_names(names, self.machine_names())
        said = {self.host_id: (names[self.host_id], address, self._store.identity)}
        said |= {key: (names[key], hello.address, hello.member) for key, hello in hellos}
        for host_id, (name, where, member) in said.items():
            row = self.hosts.get(host_id)
            if row is None or (row.name, row.address, row.member) != (name, where, member):
                now_us = self._clock.wall_us()
                await self._store.propose(
                    RecordHost(at_us=now_us, id=host_id, name=name, address=where, member=member)
                )

    def machine_names(self) -> dict[HostId, str]:
        """The host names of this machine and of the connected ones, which need not be unique."""
        hellos = self.peers.hellos() if self.peers is not None else ()
        return {self.host_id: socket.gethostname(), **{e: h.name for e, h in hellos if h.name}}

    def _describe(self, hello: Hello, via: str) -> Hello:
        return msgspec.structs.replace(
            hello,
            address=self._address(via),
            name=socket.gethostname(),
            for_people=self.name_for_people,
            clock_us=self.agreed_clock.machine.wall_us(),
        )

    @property
    def name_for_people(self) -> str:
        """How people reach this host, unless a request of theirs shows it."""
        api = self._config.api
        if api.advertise:
            return api.advertise
        if api.certificate:
            return name_in_certificate(Path(api.certificate), socket.gethostname())
        return self.address.rpartition(":")[0]

    async def _keep_greeting(self, peers: Peers) -> None:
        while True:
            await asyncio.sleep(scaled(GREET_S))
            await peers.greet_again()

    def _compare_clocks(self) -> None:
        """Compare with the hosts that tell their time; without any, see whether one could."""
        now_us, peers = self._clock.monotonic_us(), self.peers
        bases = peers.clock_bases() if peers is not None else {}
        if bases or not self.is_elected:
            self._alone_since_us = now_us
        is_only_host = not any(
            key != self.host_id for key in self._addresses() if not is_guest(key)
        )
        waited_s = (now_us - self._alone_since_us) / 1e6
        if self.is_guest or is_only_host or waited_s > ALONE_S:
            self.agreed_clock.follow_machine()
        else:
            names = {key: row.name for key, row in self.hosts.items()}
            self.agreed_clock.compare({names.get(e, e): base for e, base in bases.items()})

    async def find_at(self, address: str) -> HostRow:
        """Connect to a host that has moved to this address; the others hear of it from here.

        Raises:
            ConflictError: this host has no others.
            ConnectionError: none of them is there.
        """
        if self.peers is None or len(self.hosts) < 2:
            raise ConflictError(
                "this host is a cluster of its own", hint="hostd join adds it to one"
            )
        name, port = parse_address(address)
        return self.hosts[await self.peers.find_at(advertised_address(f":{port}", name))]

    async def _members(self) -> list[str]:
        """Names in the replicated log of all hosts, oldest first."""
        return [row.member for row in await self._store.hosts.all() if row.member]

    def _workers(self) -> set[str]:
        """Those that may not lead: they have no key to admit others with, or are about to leave."""
        rows = self.hosts.values()
        return {row.member for row in rows if row.role == "worker" or row.state == "leaving"}

    @property
    def address(self) -> str:
        """Where other hosts reach this one."""
        return self._address("")

    def _address(self, via: str) -> str:
        host = self._config.peer.advertise or (self.peers.local_host if self.peers else "") or via
        if not host:
            others = (where for key, where in self._addresses().items() if key != self.host_id)
            host = own_address(next(others, ""))
        return advertised_address(self._config.peer.listen, host)

    async def _open(self, trust: Trust) -> None:
        """Listen for other hosts and dial those that are known."""
        assert self._tasks is not None, "not running"
        self.trust = trust
        self.peers = Peers(
            trust,
            address=self.address,
            member=self._store.identity,
            is_removed=lambda host_id: host_id in self._removed,
            ready=self._ready,
        )
        if not self.is_guest:
            self.peers.describe, self.peers.heard = self._describe, self._compare_clocks
            self.peers.epoch, self.peers.witnessed = self._stated_epoch, self._hear_witness
            self.peers.is_fenced = lambda: self.fence.is_up
            self.peers.answer(ADMIT, JoinRequest, lambda _, request: self.admit(request))
            self.peers.answer(RENEW, Renewal, self._renew_other)
            self.peers.answer(LEAVE, Farewell, self._let_go)
            self._store.connect(LogTransport(self.peers))
        self.relay = Relay(
            self.peers,
            self._config.run_dir / "relay",
            {"api": self._config.socket, "web": self._config.web_socket},
            self._tasks.create_task,
        )
        if not self.is_guest:
            self.relay.offer_to_guests(self._config.container_socket)
        for register in self._offers:
            register(self.peers)
        self._port = HostsPort(trust, self.peers, self._serve_http, listen=self._config.peer.listen)
        await self._port.start()
        log.info("listening for hosts", address=self.address, cluster=trust.cluster_id)
        self._tasks.create_task(self.peers.run())
        self._has_peers.set()
        if not self.is_guest:
            self._tasks.create_task(self._keep_certificate())
            self._tasks.create_task(self.contact.keep_saved())
            self.peers.watch(self._connection_changed)
            self._tasks.create_task(self._keep_greeting(self.peers))
            self.peers.know(self._dialled_addresses())

    async def wait_peers(self) -> Peers:
        """Wait until this host can have connections to others."""
        await self._has_peers.wait()
        assert self.peers is not None
        return self.peers

    def other_releases(self) -> dict[HostId, str]:
        """Return the versions of the connected hosts and guests that run another release."""
        hellos = self.peers.other_releases() if self.peers is not None else {}
        return {host_id: hello.version for host_id, hello in hellos.items()}

    def versions(self) -> dict[HostId, str]:
        """Return the versions of this host and of all connected hosts and guests."""
        connected = self.peers.connected if self.peers is not None else ()
        return dict.fromkeys((self.host_id, *connected), __version__) | self.other_releases()

    @property
    def is_between_releases(self) -> bool:
        """Whether this host has no leader, and reaches hosts of the lab with another release."""
        has_others = not all(map(is_guest, self.other_releases()))
        return has_others and not self.is_guest and not self.has_leader()

    # --- who leads ------------------------------------------------------------------------------

    @property
    def is_elected(self) -> bool:
        """Whether this host leads the replicated log."""
        return self._store.cluster.is_leader

    @property
    def term(self) -> int:
        """The latest that this host has heard of."""
        return max(self._store.cluster.term, self._followed[0])

    def follow(self, leader: HostId, term: int) -> None:
        """This host has claimed the containers here: on a guest it counts as the leader."""
        if self.is_guest:
            self._followed = term, leader

    @property
    def is_alone(self) -> bool:
        """Whether nobody else has a vote or a copy of the state."""
        return self._store.cluster.membership.everyone == (self._store.identity,)

    def has_removed(self, host_id: HostId) -> bool:
        """Return whether the state names another host as removed."""
        return host_id in self._removed

    @property
    def was_removed(self) -> bool:
        """Whether the others do not listen to this host any more."""
        return self.fence.is_up or (self.peers is not None and self.peers.are_over)

    @property
    def is_isolated(self) -> bool:
        """Whether the lab has other hosts, and this one reaches none of them."""
        has_others = any(each != self.host_id and not is_guest(each) for each in self.hosts)
        return has_others and not (self.peers is not None and self.peers.lab)

    def leader(self) -> HostId | None:
        """The host that answers for the cluster, if it can be reached from here."""
        if self.is_guest:
            followed = self._followed[1]
            return followed if self.peers and followed in self.peers.connected else None
        if self.is_elected:
            return self.host_id if self.leads else None
        leader = self._store.cluster.leader
        return self.peers.host_of_member(leader) if self.peers is not None and leader else None

    async def _watch_leader(self) -> None:
        while True:
            self._note_contact()
            await asyncio.sleep(REFRESH_S)

    def _note_contact(self) -> None:
        self.contact.note(is_reached=self.has_leader())

    def has_leader(self) -> bool:
        """Return whether this host reaches a leader, or is one and reaches enough voters."""
        if self.is_elected:  # While its disk stalls, it would not notice that it is cut off.
            return self._absent_voters()[1] <= 0
        return self.leader() is not None

    def _connection_changed(self, host_id: HostId, is_up: bool) -> None:
        if is_up and not is_guest(host_id):
            self.contact.search_again()

    async def wait_leader(self, *, fails_fast: bool = False) -> HostId:
        """The host that answers for the cluster; waits while nobody does.

        Args:
            fails_fast: count the wait from the loss of the leader, and not from this call.

        Raises:
            ConflictError: this host is fenced, or was removed from the cluster.
            ConnectionError: nobody took the lead in time, or it cannot be reached from here.
        """
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        deadline_s = began_s + LEADER_WAIT_S
        while (leader := self.leader()) is None:
            if self.was_removed:
                raise self.fence.error()
            if self.waits_for_disks():
                deadline_s = min(loop.time() + LEADER_WAIT_S, began_s + STALL_WAIT_S)
                self.contact.search_again()
            self._note_contact()
            if loop.time() > deadline_s or (fails_fast and self.contact.searched_s > LEADER_WAIT_S):
                raise self.no_leader_error()
            await asyncio.sleep(LOOK_S)
        return leader

    def waits_for_disks(self) -> bool:
        """Return whether enough voters are there, and one of them only waits for its disk."""
        return self._store.waits_for_disk and self._absent_voters()[1] <= 0

    def _absent_voters(self) -> tuple[list[str], int]:
        """Return the names of the voters that are not connected, and how many must come back."""
        voters = self._store.cluster.membership.voters
        present = (self.host_id, *(self.peers.connected if self.peers is not None else ()))
        rows = self.hosts.values()
        absent = sorted(e.name for e in rows if e.member in voters and e.id not in present)
        return absent, self._store.voters_needed(len(voters)) - (len(voters) - len(absent))

    def no_leader_error(self) -> ConnectionError:
        """Return the error for a request that needs a leader. It names the missing hosts."""
        own = self.hosts.get(self.host_id)
        text = f"host {own.name if own else self.host_id} reaches no leader of the cluster"
        if self.is_between_releases:
            others = ", ".join(sorted(set(self.other_releases().values())))
            return ConnectionError(
                f"{text}, because it runs hostd {__version__} and other hosts run {others:.100}",
                hint="hostctl upgrade apply, run on the host with the newest release, upgrades all",
                no_leader=True,
            )
        if (problem := self._store.problem) is not None:
            return ConnectionError(f"{text}: {problem}", hint=problem.hint, no_leader=True)
        absent, needed = self._absent_voters()
        if needed > 0 and len(absent) == 1:
            text += f", which needs host {absent[0]}"
        elif needed > 0 and absent:
            text += f", which needs {needed} of the hosts {', '.join(absent)}"
        return ConnectionError(text, hint=self._advice_without_leader(), no_leader=True)

    def _advice_without_leader(self) -> str:
        advice = "hostctl host list on another host shows who is there"
        if self.agreed_clock.machine_ahead_us():
            advice += "; if this host's clock is wrong by months, it cannot connect (hostd doctor)"
        connected = self.peers.connected if self.peers is not None else ()
        rows = (e for e in self.hosts.values() if e.id not in (self.host_id, *connected))
        if missed := [f"{e.name} at {e.address}" for e in rows if not is_guest(e.id)]:
            advice += (
                f"; this one misses {', '.join(missed[:3])}{', …' * (len(missed) > 3)}. If they"
                " have new addresses, name these here: hostd reconnect ADDRESS…"
            )
        return advice

    async def wait_elected(self) -> int:
        """Wait until this host leads the replicated log; the term that it leads."""
        async for view in self._store.watch():
            if view.is_leader:
                return view.term
        raise AssertionError("views never end")

    async def wait_deposed(self, term: int) -> None:
        """Wait until that term is over: even if this host leads again, another one may have."""
        async for view in self._store.watch():
            if not view.is_leader or view.term != term:
                return

    # --- admitting others -----------------------------------------------------------------------

    async def make_token(
        self, *, role: HostRole, uses: int, valid_s: float, labels: dict[str, str]
    ) -> tuple[JoinToken, str]:
        """A join token, and the command for a new machine that uses it.

        The first one makes this host the first of a cluster that others can join.
        """
        trust = await self.found()
        token = JoinToken.new(trust.ca_pin)
        now_us = self._clock.wall_us()
        await self._store.propose(
            AddToken(
                at_us=now_us,
                id=token.id,
                secret_hash=token.secret_hash,
                role=role,
                expires_at_us=now_us + round(valid_s * 1e6),
                uses=uses,
                labels=labels,
            )
        )
        return token, installer.install_command(self.address, trust.curl_pin, str(token))

    async def join_script(self, *, role: HostRole, labels: dict[str, str]) -> str:
        """What makes a machine a host when its root runs it; good for one machine, for an hour."""
        trust = await self.found()
        token, _ = await self.make_token(role=role, uses=1, valid_s=3600, labels=labels)
        return installer.join_script(self.address, trust.curl_pin, str(token))

    async def found(self) -> Trust:
        """Have a CA and a certificate; the first time this makes a cluster that others can join."""
        await self._runs.wait()
        async with self._founding:
            if self.trust is not None:
                return self.trust
            if Trust.exists(self._pki):
                trust = Trust(self._pki)
                await self._open(trust)
                return trust
            now = datetime.datetime.fromtimestamp(self._clock.wall_us() / 1e6, datetime.UTC)
            trust = Trust.found(self._pki, new_id("cl"), self.host_id, now)
            await self._store.propose(
                FoundCluster(
                    at_us=self._clock.wall_us(),
                    id=trust.cluster_id,
                    ca_certificate=trust.ca_certificate,
                )
            )
            await self._open(trust)
            await self._record_hosts()
            return trust

    async def wait_new(self, before: Collection[HostId]) -> HostId:
        """The host that has connected and was not among these.

        Raises:
            TimeoutError: none came within JOIN_WAIT_S.
        """
        deadline_s = asyncio.get_running_loop().time() + JOIN_WAIT_S
        while asyncio.get_running_loop().time() < deadline_s:
            connected = self.peers.lab if self.peers is not None else ()
            for host_id in connected:
                if host_id not in before:
                    return host_id
            await asyncio.sleep(REFRESH_S)
        raise TimeoutError(
            f"the new host did not connect within {JOIN_WAIT_S:.0f} s",
            hint="can it reach this host's port 7901, and this host its own?",
        )

    async def admit(self, request: JoinRequest) -> JoinReply:
        """Check a machine's token, record it as a host and sign its certificate.

        Raises:
            AuthError: the token does not admit it.
            ConflictError: it has the other engine.
            VersionMismatchError: it runs another release.
        """
        trust, peers = self.trust, self.peers
        assert trust is not None, "a host without a certificate was asked to admit another"
        assert peers is not None
        leader = await self.wait_leader()
        if leader != self.host_id:
            return await peers.request(leader, ADMIT, request, JoinReply)
        if request.token_id not in {row.id for row in await self._store.hosts.tokens(0)}:
            # Here, since a rejected command would stay in the log.
            raise AuthError(
                "the join token is unknown, or was used already",
                hint="make a new one: hostctl host token",
            )
        require_engine(request.engine, self._store.engine)
        require_release(request.version)
        host_id = HostId(new_id("ho"))
        # Signed first: a request that cannot be signed must not cost a use of the token.
        certificate = trust.sign(request.signing_request, host_id, self._now())
        token = JoinToken(ca_pin=trust.ca_pin, id=request.token_id, secret=request.secret)
        async with self._admitting:
            name = free_name(request.name, [row.name for row in await self._store.hosts.all()])
            role = await self._store.propose(
                AdmitHost(
                    at_us=self._clock.wall_us(),
                    id=host_id,
                    name=name,
                    address=request.address[:255],
                    token_id=token.id,
                    secret_hash=token.secret_hash,
                )
            )
        log.info("host admitted", host=host_id, name=name, role=role)
        await self.refresh()
        names = SHARED_BY_ALL + (SHARED_BY_MEMBERS if role == "member" else ())
        paths = {name: self._config.data_dir / name for name in names}
        return JoinReply(
            cluster_id=trust.cluster_id,
            host_id=host_id,
            role=str(role),
            certificate=certificate,
            hosts=self._direct_addresses(),
            files={name: path.read_text() for name, path in paths.items() if path.exists()},
            name=name,
        )

    async def remove(self, host: HostRow, request_id: str = "", answer: object = None) -> None:
        """Take a host out of the cluster: nobody talks to it any more."""
        await self._store.propose_once(
            SetHostState(
                at_us=self._clock.wall_us(),
                id=host.id,
                state="removed",
                reason="removed by request",
            ),
            request_id,
            answer,
        )
        await self.refresh()

    async def leave(self) -> None:
        """Have the leader remove this host, which follows.

        If that cannot be, the others see it as unreachable until somebody removes it.
        """
        assert self.peers is not None, "alone"
        try:
            await self.peers.request(await self.wait_leader(), LEAVE, Farewell(), Farewell)
        except (ConnectionError, TimeoutError) as error:
            log.warning("the cluster may not know that this host has left", why=str(error))

    async def _let_go(self, host_id: HostId, farewell: Farewell) -> Farewell:
        """The connection ends when the list of hosts is read next: after the answer."""
        now_us = self._clock.wall_us()
        await self._store.propose(
            SetHostState(at_us=now_us, id=host_id, state="removed", reason="left the cluster")
        )
        return farewell

    async def _serve_http(self, request: web.BaseRequest) -> web.StreamResponse:
        """What a machine gets that is not a host yet."""
        trust = self.trust
        assert trust is not None, "not listening"
        if self.is_guest:
            raise NotFoundError("a guest serves hosts only")
        match request.method, request.path:
            case "GET", "/ca.crt":
                return web.Response(text=trust.ca_certificate)
            case "GET", "/install.sh":
                script = installer.install_script(self.address, trust.curl_pin)
                return web.Response(text=script, content_type="text/x-shellscript")
            case "GET", "/hostd.whl":
                wheel = await asyncio.to_thread(installer.wheel)
                name = f'attachment; filename="{installer.wheel_name()}"'
                return web.Response(body=wheel, headers={"Content-Disposition": name})
            case "GET", path if path[1:] == installer.archive_name() and (
                kept := installer.kept_archive()
            ):
                return web.FileResponse(kept.path)
            case "POST", "/renew":
                return web.Response(text=self._renew_late(trust, await request.read()))
            case "POST", deputies.EXITS_PATH:
                sender = host_of(request.get_extra_info("peercert"))
                if sender is None or sender not in self.hosts or is_guest(sender):
                    raise AuthError("only a host of this lab can report its jobs")
                self.heard_exits.hear(sender, await request.read())
                return web.Response(status=204)
            case "POST", "/join":
                wish = msgspec.json.decode(await request.read(), type=JoinRequest)
                try:
                    reply = await self.admit(wish)
                except AuthError:
                    await self.sign_ins.refuse(request.remote or "", "a join token", "POST /join")
                    raise
                return web.Response(
                    body=msgspec.json.encode(reply), content_type="application/json"
                )
            case _:
                raise NotFoundError(f"no route {request.method} {request.path} on the hosts' port")

    # --- certificates ---------------------------------------------------------------------------

    def _now(self) -> datetime.datetime:
        return datetime.datetime.fromtimestamp(self._clock.wall_us() / 1e6, datetime.UTC)

    async def _renew_other(self, host_id: HostId, request: Renewal) -> Renewal:
        assert self.trust is not None
        return Renewal(self.trust.sign(request.pem, host_id, self._now()))

    def _renew_late(self, trust: Trust, body: bytes) -> str:
        wanted = msgspec.json.decode(body, type=LateRenewal)
        host_id = trust.holder_of(wanted.certificate, wanted.signing_request)
        if host_id not in self.hosts:
            raise AuthError(
                f"host {host_id} does not belong to the cluster any more",
                hint="hostd leave, and then hostd join, make it a new host",
            )
        log.info("renewing the certificate of a host that cannot connect", host=host_id)
        return trust.sign(wanted.signing_request, host_id, self._now())

    async def _keep_certificate(self) -> None:
        """Replace this host's certificate before it ends; new connections use the new one.

        TLS goes by the machines' own clocks. While this one's is contradicted or not confirmed, the
        certificate must hold by both times, since either may turn out to be right.
        """
        while True:
            assert self.trust is not None
            if any(map(self.trust.is_due, self._both_times())):
                try:
                    write_secret(self._pki / HOST_CERTIFICATE, await self._new_certificate())
                    self.trust.reload()
                except Error as error:
                    log.warning("certificate not renewed; trying again", why=str(error))
            await asyncio.sleep(RENEW_S)

    def _both_times(self) -> list[datetime.datetime]:
        ahead = datetime.timedelta(microseconds=self.agreed_clock.machine_ahead_us())
        return sorted((self._now(), self._now() + ahead))

    async def _new_certificate(self) -> str:
        assert self.trust is not None
        assert self.peers is not None
        request = self.trust.renewal_request()
        if self.trust.ca_key is not None:
            first, last = self._both_times()
            return self.trust.sign(request, self.host_id, first, more_days=(last - first).days)
        for host_id in self.peers.connected:
            if host_id in self.hosts and self.hosts[host_id].role == "member":
                reply = await self.peers.request(host_id, RENEW, Renewal(request), Renewal)
                return reply.pem
        failure: Error = ConnectionError("no member can be reached that could sign it")
        for row in [each for each in self.hosts.values() if each.role == "member"]:
            try:
                return await renew_late(self.trust, row.id, row.address)
            except Error as error:
                failure = error
        raise failure
