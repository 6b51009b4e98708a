"""The other hosts of the cluster: one connection to each, kept up, and services over it.

Every host dials every other one that the state names. When two dial each other at the same time,
the connection that the host with the smaller id dialled stays; both sides see that by themselves.
A lost connection is dialled again after 0.1 s, then later and later, at most every 5 s. So is one
that keeps breaking soon after it is made, since handshakes add to an overloaded host's work.
A guest dials only the guests of its site (``site.py``); the lab's hosts dial it.
Hosts of the lab say hello again when they have a new address, name or time to spread. Dialling
tries the state's address and the one that another host has found in turn; TLS proves who answers.

A host of another release is connected for its upgrade alone (``other_releases``). For every other
purpose it counts as away.

``serve`` registers what others may ask of this host, ``open`` and ``request`` ask others. Failures
arrive as the classes of ``hostd.errors``, as they were raised there.
"""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import ipaddress
import itertools
import random
import socket
import ssl
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass

import msgspec

from hostd import __version__
from hostd.errors import (
    AlreadyExistsError,
    AuthError,
    ConflictError,
    ConnectionError,
    Error,
    InternalError,
    NotFoundError,
    TimeoutError,
    disk_failure,
    unforeseen,
)
from hostd.ids import HostId, is_guest, new_id
from hostd.log import get_logger
from hostd.model import PROTOCOL_VERSION
from hostd.peer.access import check_access, check_other_release, is_of_upgrade
from hostd.peer.agreed_clock import boot_clock_us
from hostd.peer.bulk import GREETING, BulkClient, BulkServer
from hostd.peer.channel import Channel, Priority
from hostd.peer.connection import GREETING_S, UNKNOWN_EPOCH, Connection, Hello
from hostd.peer.joining import source_address
from hostd.peer.trust import Trust, server_name_of
from hostd.shared.backoff import backoff_s
from hostd.store import SCHEMA_VERSION

log = get_logger(__name__)

DIAL_TIMEOUT_S = 5.0
"""The other machine's kernel must accept the TCP connection within this time."""
BACK_OFF_S = (0.1, 5.0)
"""First and longest pause between two attempts; doubled each time, with up to a half less."""
GUEST_BACK_OFF_S = (0.1, 0.4)
"""A guest cannot dial the lab when its daemon has started, and it is paid for while it waits."""
STEADY_S = 30.0
"""A connection that lasts so long ends the back-off."""
REQUEST_TIMEOUT_S = 10.0
HELLO = "host.hello"
GREETED_IN_TURN = 2
"""So many hosts get a hello in each round although it has no news, to compare the clocks."""
CLOCK_STEP_US = 1_000_000
SPARE = "bulk.spare"
SPARES = 4
"""Bulk connections that a guest gets unasked when it connects: its first image is about to go."""

Service = Callable[[Channel], Awaitable[None]]
"""Serves one channel. An Error that it raises reaches the other side. It is cancelled when the
other side breaks off."""
Watcher = Callable[[HostId, bool], None]
"""Told when a host is reachable (True) and when it is not any more."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeersStatistics:
    """Counts since the start, and who is there now."""

    connected: tuple[HostId, ...]
    dialled: int
    accepted: int
    lost: int
    refused: int


class Peers:
    """All connections of this host."""

    def __init__(  # noqa: PLR0915 - a line for each attribute
        self,
        trust: Trust,
        *,
        address: str,
        member: str = "",
        is_removed: Callable[[HostId], bool] = lambda _: False,
        ready: asyncio.Event | None = None,
        randomness: random.Random | None = None,
    ) -> None:
        """Args:
        address: where others can dial this host.
        member: this host's name in the replicated log.
        is_removed: whether a host may not come back; asked when it dials.
        ready: who opens a channel waits for it, but for services that are ``at_once``.
        """
        self.host_id = trust.host_id
        self.is_guest = is_guest(self.host_id)
        self._trust = trust
        self._was_removed = is_removed
        self._banned: set[HostId] = set()
        self._random = randomness or random.Random()
        self._hello = Hello(
            protocol=PROTOCOL_VERSION,
            schema=SCHEMA_VERSION,
            version=__version__,
            cluster_id=trust.cluster_id,
            host_id=self.host_id,
            boot=new_id("bt"),
            address=address,
            member=member,
        )
        self.describe: Callable[[Hello, str], Hello] = lambda hello, _: hello
        """Fills in what may change while the daemon runs; it gets the hello's way out (an IP)."""
        self.heard: Callable[[], None] = lambda: None
        """Called after each hello of a host of the lab."""
        self.epoch: Callable[[], int] = lambda: UNKNOWN_EPOCH
        """Returns this host's epoch. Hosts of different epochs do not connect."""
        self.witnessed: Callable[[HostId, int, bool], None] = lambda *_: None
        """Gets the host, its epoch, and whether it calls this one removed, after a refusal."""
        self.is_fenced: Callable[[], bool] = lambda: False
        """A fenced host makes and takes no connection."""
        self.tried: set[HostId] = set()
        """The hosts that have connected, or that were dialled in vain."""
        self._clock_bases: dict[HostId, int] = {}
        self._greeted: dict[HostId, Hello] = {}
        """This holds the last hello that each host has got, with the clock as its base."""
        self._found_at: dict[HostId, str] = {}
        """Addresses that the hosts themselves, other hosts or the admin have named."""
        self._client_context = trust.client_context()
        self.bulk = BulkClient(trust, self._address_now, self._ask_for_spare)
        """Reads large content of others."""
        self.bulk_server = BulkServer(
            trust, lambda host_id: self._is_removed(host_id) or self._is_alien(host_id), self.bulk
        )
        self.takers: dict[bytes, Callable[[socket.socket], None]] = {
            GREETING[:1]: self.bulk_server.accept
        }
        """By their first byte, who takes the connections that begin with a greeting before TLS."""
        self._services: dict[str, Service] = {}
        self._at_once: set[str] = set()
        self._ready = ready
        self._watchers: list[Watcher] = []
        self._connections: dict[HostId, Connection] = {}
        """The connections to the hosts of this release."""
        self._of_other_release: dict[HostId, Connection] = {}
        self._has_other_release = asyncio.Event()
        self.connected: tuple[HostId, ...] = ()
        """The tuple lists the hosts that can be asked, sorted by id."""
        self.lab: tuple[HostId, ...] = ()
        """These are the connected hosts that are no guests."""
        self._away_since_s: dict[HostId, float] = {}
        """When each host's connection ended last, or this one first heard of it."""
        self._dialling: set[HostId] = set()
        self._addresses: dict[HostId, str] = {}
        self._dialers: dict[HostId, asyncio.Task[None]] = {}
        self._changed = asyncio.Event()
        self._tasks: asyncio.TaskGroup | None = None
        self._dialled = self._accepted = self._lost = self._refused = 0
        self.are_over = False
        """Whether another host said that this one was removed from the cluster."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._sent_to_lab_bytes = 0
        """Over connections that have ended."""
        if not self.is_guest:
            self.serve(SPARE, self._give_spare)
            self.answer(HELLO, Hello, self._greet_back)

    # --- what this host offers ------------------------------------------------------------------

    def serve(self, name: str, service: Service, *, at_once: bool = False) -> None:
        """Let other hosts open channels to this service, ``at_once`` or when this host is ready.

        Raises:
            AlreadyExistsError: the name is taken.
        """
        if name in self._services:
            raise AlreadyExistsError(f"service {name} exists")
        self._services[name] = service
        if at_once:
            self._at_once.add(name)

    @property
    def services(self) -> list[str]:
        """The names of what this host offers; ``access.py`` says who may open each."""
        return sorted(self._services)

    def answer[Q: msgspec.Struct](
        self, name: str, request: type[Q], reply: Callable[[HostId, Q], Awaitable[msgspec.Struct]]
    ) -> None:
        """Serve requests: one record in, one record out."""
        decoder = msgspec.msgpack.Decoder(request)

        async def service(channel: Channel) -> None:
            message = await channel.receive()
            if message is not None:
                answer = await reply(channel.host_id, decoder.decode(message))
                channel.send_nowait(msgspec.msgpack.encode(answer))

        self.serve(name, service)

    # --- asking others --------------------------------------------------------------------------

    def open(
        self, host_id: HostId, service: str, *, priority: Priority = Priority.NORMAL
    ) -> Channel:
        """Begin a conversation with a service of another host.

        Raises:
            ConnectionError: the host cannot be reached now.
        """
        connection = self._connections.get(host_id)
        if connection is None and is_of_upgrade(service):
            connection = self._of_other_release.get(host_id)
        if connection is None:
            raise ConnectionError(f"host {host_id} cannot be reached from host {self.host_id}")
        return connection.open(service, priority)

    async def request[R: msgspec.Struct](
        self,
        host_id: HostId,
        service: str,
        record: msgspec.Struct,
        reply: type[R],
        *,
        priority: Priority = Priority.NORMAL,
        timeout_s: float = REQUEST_TIMEOUT_S,
    ) -> R:
        """Ask another host for one record.

        Raises:
            ConnectionError: the host cannot be reached, or was lost before it answered.
            TimeoutError: it did not answer in time.
            Error: what the service raised.
        """
        channel = self.open(host_id, service, priority=priority)
        channel.send_nowait(msgspec.msgpack.encode(record))
        channel.end()
        try:
            async with asyncio.timeout(timeout_s):
                answer = await channel.receive()
        except builtins.TimeoutError as error:
            if isinstance(error, Error):
                raise
            raise TimeoutError(
                f"host {host_id} did not answer {service} within {timeout_s:g} s"
            ) from None
        finally:
            channel.reset()
        if answer is None:
            raise InternalError(f"host {host_id} gave no answer to {service}")
        try:
            return msgspec.msgpack.decode(answer, type=reply)
        except msgspec.DecodeError as error:
            raise InternalError(f"host {host_id} answered {service} wrongly: {error}") from error

    # --- who is there ---------------------------------------------------------------------------

    def watch(self, watcher: Watcher) -> None:
        """Call it whenever a host becomes reachable or unreachable; now for those that are."""
        self._watchers.append(watcher)
        for host_id in self.connected:
            watcher(host_id, True)

    def lately_lost(self, within_s: float) -> list[HostId]:
        """The lab's hosts that have been away for less; a new one counts from when it is known."""
        since_s = time.monotonic() - within_s
        known = self._away_since_s if self.is_guest else self._addresses
        away = (each for each in known.keys() - self._connections.keys() if not is_guest(each))
        return sorted(host_id for host_id in away if self._away_since_s[host_id] > since_s)

    def address_of(self, host_id: HostId) -> str:
        """Where a host can be dialled, as the state or the host itself says; empty: unknown."""
        return self._addresses.get(host_id, "")

    def _address_now(self, host_id: HostId) -> str:
        connection = self._connections.get(host_id)
        told = connection.peer.address if connection and connection.peer else ""
        return self.address_of(host_id) or told

    def host_of_member(self, member: str) -> HostId | None:
        """The connected host that has this name in the replicated log."""
        for host_id, connection in self._connections.items():
            if connection.peer is not None and self.member_of(host_id) == member:
                return host_id
        return None

    def member_of(self, host_id: HostId) -> str:
        """The name of a connected host in the replicated log; empty when it is not connected."""
        connection = None if is_guest(host_id) else self._connections.get(host_id)
        return connection.peer.member if connection and connection.peer else ""

    def hellos(self) -> list[tuple[HostId, Hello]]:
        """What the lab's connected hosts said of themselves; a guest's word decides nothing."""
        return [(host_id, hello) for host_id in self.lab if (hello := self.hello_of(host_id))]

    def hello_of(self, host_id: HostId) -> Hello | None:
        """What a host, or a guest, said of itself; None when it is not connected."""
        connection = self._connections.get(host_id)
        return connection.peer if connection else None

    def other_releases(self) -> dict[HostId, Hello]:
        """Return what the connected hosts and guests of other releases have said of themselves."""
        found = self._of_other_release.items()
        return {host_id: each.peer for host_id, each in found if each.peer is not None}

    async def wait_other_release(self) -> None:
        """Wait until a host of another release is connected."""
        await self._has_other_release.wait()

    def _is_of_this_release(self, hello: Hello) -> bool:
        return (hello.version, hello.schema) == (self._hello.version, self._hello.schema)

    def _connection_to(self, host_id: HostId) -> Connection | None:
        """Return the connection to a host of any release."""
        return self._connections.get(host_id) or self._of_other_release.get(host_id)

    @property
    def local_host(self) -> str:
        """The address that this host has on its connections in the lab; empty without any."""
        return next((self._connections[each].local_host for each in self.lab), "")

    def clock_bases(self) -> dict[HostId, int]:
        """The clocks of the lab's connected hosts, as ``AgreedClock.compare`` takes them."""
        return {each: self._clock_bases[each] for each in self.lab if each in self._clock_bases}

    async def greet_again(self) -> None:
        """Exchange hellos with the hosts that lack some news, and with a few others in turn."""
        own = self._own_hello()
        base_us = own.clock_us - boot_clock_us()

        def knows(host_id: HostId) -> bool:
            told = self._greeted[host_id]
            is_same = msgspec.structs.replace(own, clock_us=told.clock_us) == told
            return is_same and abs(told.clock_us - base_us) < CLOCK_STEP_US

        async def greet(host_id: HostId) -> None:
            self._greeted.pop(host_id, None)
            with contextlib.suppress(Error):  # The next round greets it again.
                self._note(host_id, await self.request(host_id, HELLO, own, Hello))
                self._greeted[host_id] = msgspec.structs.replace(own, clock_us=base_us)

        skipped = list(filter(knows, self._greeted))[GREETED_IN_TURN:]
        due = [host_id for host_id in self.lab if host_id not in skipped]
        await asyncio.gather(*map(greet, due))

    async def _greet_back(self, host_id: HostId, hello: Hello) -> Hello:
        self._note(host_id, hello)
        return self._own_hello()

    def _own_hello(self, to: HostId | None = None, via: str = "") -> Hello:
        is_for_guest = to is not None and is_guest(to)
        others = {} if is_for_guest else {each: hello.address for each, hello in self.hellos()}
        hello = msgspec.structs.replace(self._hello, others=others, epoch=self.epoch())
        return self.describe(hello, via)

    def _note(self, host_id: HostId, hello: Hello) -> None:
        connection = self._connections.get(host_id)
        if connection is None or is_guest(host_id) or self.is_guest:
            return
        connection.peer = hello
        self._clock_bases.pop(host_id, None)
        if hello.clock_us:
            self._clock_bases[host_id] = hello.clock_us - boot_clock_us()
        found = {**hello.others, host_id: hello.address}
        self._found_at |= {key: where for key, where in found.items() if key in self._addresses}
        self.heard()

    @property
    def sent_to_lab_bytes(self) -> int:
        """What this host has sent to the lab's hosts since its start; a cloud bills it."""
        bulk = self.bulk_server.sent_bytes.copy()
        return (
            self._sent_to_lab_bytes
            + sum(self._connections[host_id].sent_bytes for host_id in self.lab)
            + sum(size for host_id, size in bulk.items() if not is_guest(host_id))
        )

    def _list_connections(self) -> None:
        """Many loops ask who is there, so the answers are made only when a connection changes."""
        self.connected = tuple(sorted(self._connections))
        self.lab = tuple(host_id for host_id in self.connected if not is_guest(host_id))
        if self._of_other_release:
            self._has_other_release.set()
        else:
            self._has_other_release.clear()

    def know(self, addresses: Mapping[HostId, str]) -> None:
        """Keep a connection to exactly these hosts; this one may be among them."""
        wanted = {
            host: where
            for host, where in addresses.items()
            if host != self.host_id and not self.bulk.is_dialled_by(host)
        }
        for host_id in self._addresses.keys() - wanted.keys():
            if (task := self._dialers.pop(host_id, None)) is not None:
                task.cancel()
            if (connection := self._connection_to(host_id)) is not None:
                connection.close(ConnectionError(f"host {host_id} left the cluster"))
        self._addresses = wanted
        now_s = time.monotonic()
        known = [*wanted, *filter(self.bulk.is_dialled_by, self._away_since_s)]
        self._away_since_s = {host: self._away_since_s.get(host, now_s) for host in known}
        self._start_dialers()

    def ban(self, hosts: Iterable[HostId]) -> None:
        """Refuse these hosts from now on: a guest has no state that says who was removed."""
        self._banned.update(hosts)
        for host_id in self._banned:
            if (connection := self._connection_to(host_id)) is not None:
                connection.close(ConnectionError(f"host {host_id} left the cluster"))

    def disconnect(self, why: Error) -> None:
        """End all present connections."""
        for connection in (*self._connections.values(), *self._of_other_release.values()):
            connection.close(why)

    def _is_removed(self, host_id: HostId) -> bool:
        return self._was_removed(host_id) or host_id in self._banned

    def _is_alien(self, host_id: HostId) -> bool:
        """Whether it is a guest that may not dial this host: only those of its site may."""
        return is_guest(host_id) and not (self.is_guest and host_id in self._addresses)

    def _start_dialers(self) -> None:
        if self._tasks is None:
            return
        for host_id in self._addresses.keys() - self._dialers.keys():
            self._dialers[host_id] = self._tasks.create_task(self._keep(host_id))

    async def wait_connected(self, host_id: HostId, *, timeout_s: float = 30) -> None:
        """Wait until a host can be reached.

        Raises:
            TimeoutError: it is not within the time.
        """
        try:
            async with asyncio.timeout(timeout_s):
                while host_id not in self._connections:
                    self._changed.clear()
                    await self._changed.wait()
        except builtins.TimeoutError:
            raise TimeoutError(
                f"host {host_id} at {self.address_of(host_id) or 'an unknown address'}"
                f" was not reachable within {timeout_s:g} s"
            ) from None

    async def run(self) -> None:
        """Keep the connections until cancelled; then end them."""
        self._loop, self.bulk.is_over = asyncio.get_running_loop(), False
        try:
            async with asyncio.TaskGroup() as self._tasks:
                self._start_dialers()
                await asyncio.Event().wait()
        finally:
            self._tasks = self._loop = None
            self._dialers.clear()
            self.disconnect(ConnectionError(f"host {self.host_id} stops"))
            self.bulk.is_over = True
            self.bulk.close()
            self.bulk_server.close()

    def statistics(self) -> PeersStatistics:
        """Counts since the start, and who is there now."""
        return PeersStatistics(
            connected=self.connected,
            dialled=self._dialled,
            accepted=self._accepted,
            lost=self._lost,
            refused=self._refused,
        )

    # --- dialling -------------------------------------------------------------------------------

    async def _keep(self, host_id: HostId) -> None:
        first_s, longest_s = GUEST_BACK_OFF_S if is_guest(host_id) else BACK_OFF_S
        failures, told, brief_connections = 0, "", 0
        for turn in itertools.count():
            if self._connection_to(host_id) is not None:
                failures, told = 0, ""
                is_brief = await self._wait_lost(host_id) < STEADY_S
                brief_connections = brief_connections + 1 if is_brief else 0
                # A daemon that restarts dials by itself, so it does not wait for this pause.
                pause_s = backoff_s(brief_connections - 1, first_s, longest_s)
                await asyncio.sleep(pause_s * self._random.uniform(0.5, 1))
                continue
            began_s = time.monotonic()
            try:
                await self._dial(host_id, self._found_at.get(host_id) if turn % 2 else None)
            except (Error, OSError, builtins.TimeoutError) as error:
                self.tried.add(host_id)
                why = str(error) or type(error).__name__
                if why != told and self._connection_to(host_id) is None:
                    log.info("host cannot be reached", host=host_id, why=why)
                    told = why
                failures += 1
                pause_s = backoff_s(failures, first_s, longest_s)
                if isinstance(error, ConflictError):  # That host's own handshake takes as long.
                    pause_s = max(pause_s, 2 * (time.monotonic() - began_s))
                await asyncio.sleep(pause_s * self._random.uniform(0.5, 1))

    async def _wait_lost(self, host_id: HostId) -> float:
        """Wait until a host is not connected, and return how long that has taken."""
        began_s = time.monotonic()
        while self._connection_to(host_id) is not None:
            self._changed.clear()
            await self._changed.wait()
        return time.monotonic() - began_s

    async def find_at(self, address: str) -> HostId:
        """Connect to whichever host of the lab listens at an address.

        Raises:
            ConnectionError: nothing answers there, or no host of this cluster does.
        """
        if known := [host_id for host_id, hello in self.hellos() if hello.address == address]:
            return known[0]
        for host_id in [e for e in self._addresses if not is_guest(e) and e not in self.connected]:
            try:
                await self._dial(host_id, address)
            except ssl.SSLCertVerificationError:
                continue  # The certificate there is of another host.
            except ConflictError:
                pass  # It is that host, and it is dialling this one.
            except (Error, OSError, UnicodeError) as error:
                raise ConnectionError(
                    f"no host of this cluster answers at {address}: {str(error) or 'timed out'}",
                    hint="is hostd running there, and is its port open in the firewall?",
                ) from error
            self._found_at[host_id] = address
            return host_id
        raise ConnectionError(
            f"{address} is none of the hosts that this one misses",
            hint="name another host of this cluster; check that both clocks are right",
        )

    async def _dial(self, host_id: HostId, address: str | None = None) -> None:
        self._refuse_if_fenced()
        name, _, port = (address or self._addresses[host_id]).rpartition(":")
        if not name:
            raise ConnectionError(f"host {host_id} has no address")
        loop, via = asyncio.get_running_loop(), ""
        with contextlib.suppress(ValueError):  # A name would have to be looked up.
            via = source_address(str(ipaddress.ip_address(name.strip("[]"))))
        self._dialling.add(host_id)
        try:
            plain = await _connect(name.strip("[]"), int(port))
            async with asyncio.timeout(GREETING_S):
                _, connection = await loop.create_connection(
                    lambda: Connection(self, host_id, hello=self._own_hello(host_id, via)),
                    sock=plain,
                    ssl=self._client_context,
                    server_hostname=server_name_of(host_id),
                )
                try:
                    await connection.welcome
                    self._refuse_if_fenced()  # Another host may have answered meanwhile.
                except BaseException:
                    connection.close()
                    raise
        except AuthError as refusal:
            self._note_refusal(host_id, refusal)
            raise
        finally:
            self._dialling.discard(host_id)
        self._dialled += 1
        self._adopt(connection)

    def _refuse_if_fenced(self) -> None:
        if self.is_fenced():
            raise ConnectionError(f"host {self.host_id} is fenced")

    def _note_refusal(self, host_id: HostId, refusal: AuthError) -> None:
        stated, is_removed = refusal.fields.get("epoch"), bool(refusal.fields.get("is_removed"))
        epoch = stated if isinstance(stated, int) else UNKNOWN_EPOCH
        is_stale = epoch != UNKNOWN_EPOCH and epoch < self.epoch()
        self.are_over |= is_removed and not is_guest(host_id) and not is_stale
        self.witnessed(host_id, epoch, is_removed)

    def _adopt(self, connection: Connection) -> None:
        if not connection.is_open:
            return  # It was lost between its welcome and now.
        host_id, hello = connection.host_id, connection.peer
        assert hello is not None, "an open connection was welcome"
        if (previous := self._connection_to(host_id)) is not None:
            previous.close(ConnectionError(f"host {host_id} has connected again"))
        self._of_other_release.pop(host_id, None)
        self.tried.add(host_id)
        if not self._is_of_this_release(hello):
            if host_id in self._connections:
                self._lose(host_id)
            self._of_other_release[host_id] = connection
            self._list_connections()
            log.info("host of another release connected", host=host_id, version=hello.version[:40])
            return
        self._connections[host_id] = connection
        self._list_connections()
        log.info("host connected", host=host_id, dialled=connection.is_dialler)
        self._note(host_id, hello)
        if is_guest(host_id) and not self.is_guest:
            for _ in range(SPARES):
                self.bulk_server.offer_to(host_id)
        self._tell(host_id, True)

    def _tell(self, host_id: HostId, is_up: bool) -> None:
        self._greeted.pop(host_id, None)
        self._changed.set()
        for watcher in self._watchers:
            watcher(host_id, is_up)

    # --- bulk connections of guests -------------------------------------------------------------

    def _ask_for_spare(self, host_id: HostId) -> None:
        """Have a host of the lab dial this guest for large content; in any thread."""

        def ask() -> None:
            if (connection := self._connections.get(host_id)) is not None and connection.is_open:
                connection.open(SPARE, Priority.URGENT).end()

        if (loop := self._loop) is not None:
            loop.call_soon_threadsafe(ask)

    async def _give_spare(self, channel: Channel) -> None:
        if is_guest(channel.host_id):
            self.bulk_server.offer_to(channel.host_id)

    # --- for connections ------------------------------------------------------------------------

    def accept(self, host_id: HostId) -> Connection:
        """The protocol for a host that has dialled us and shown its certificate."""
        return Connection(self, host_id)

    def greeted(self, connection: Connection, hello: Hello) -> Hello:
        """Welcome a host, or raise why not."""
        try:
            self._check(connection.host_id, hello)
        except Error:
            self._refused += 1
            raise
        return self._own_hello(connection.host_id, connection.local_host)

    def accepted(self, connection: Connection) -> None:
        """That host is connected now."""
        self._accepted += 1
        self._adopt(connection)

    def _check(self, host_id: HostId, hello: Hello) -> None:
        if self._tasks is None:
            raise ConnectionError(f"host {self.host_id} stops")
        if hello.cluster_id != self._hello.cluster_id:
            raise AuthError(
                f"host {host_id} is of cluster {hello.cluster_id}, not {self._hello.cluster_id}"
            )
        self._refuse_if_fenced()
        epoch = self.epoch()
        if self._is_removed(host_id):
            raise AuthError(
                f"host {host_id} was removed from the cluster",
                hint="to take it back: hostctl host token, then hostd join on that host",
                is_removed=True,
                epoch=epoch,
            )
        if hello.epoch != epoch and UNKNOWN_EPOCH not in (hello.epoch, epoch):
            self.witnessed(host_id, hello.epoch, False)
            raise AuthError(
                f"host {host_id} is of epoch {hello.epoch}, and host {self.host_id} of {epoch}",
                hint="the host of the earlier epoch has to join again",
                epoch=epoch,
            )
        if self._is_alien(host_id):
            raise AuthError(f"guest {host_id} is not of the site of host {self.host_id}")
        known = self._connection_to(host_id)
        is_ours = (
            known is not None
            and known.is_dialler
            and known.peer is not None
            and known.peer.boot == hello.boot
        )
        if self.host_id < host_id and (is_ours or host_id in self._dialling):
            raise ConflictError(f"host {self.host_id} dials host {host_id} itself")

    def opened(self, channel: Channel, hello: Hello) -> None:
        """Another host opened a channel: let its service serve it."""
        if self._tasks is None:
            channel.reset(ConnectionError(f"host {self.host_id} stops"))
            return
        channel.on_reset = self._tasks.create_task(self._serve(channel, hello))

    async def _serve(self, channel: Channel, hello: Hello) -> None:
        try:
            check_access(channel.host_id, channel.service, self.host_id)
            if not self._is_of_this_release(hello):
                check_other_release(hello.version, channel.service, self.host_id)
            if self._ready is not None and channel.service not in self._at_once:
                await self._ready.wait()
            service = self._services.get(channel.service)
            if service is None:
                raise NotFoundError(f"host {self.host_id} has no service {channel.service}")
            await service(channel)
            channel.on_reset = None
            channel.end()
        except Error as error:
            channel.on_reset = None
            channel.reset(error)
        except Exception as error:  # the root of a request: a bug of ours must reach both sides
            channel.on_reset = None
            log.exception("service failed", service=channel.service, host=channel.host_id)
            channel.reset(
                disk_failure(error)
                or unforeseen(error, f"unexpected {type(error).__name__} in {channel.service}")
            )

    def closed(self, connection: Connection) -> None:
        """A connection has ended."""
        self._lost += 1
        if not is_guest(connection.host_id):
            self._sent_to_lab_bytes += connection.sent_bytes
        if self._connections.get(connection.host_id) is connection:
            self._lose(connection.host_id)
        elif self._of_other_release.get(connection.host_id) is connection:
            del self._of_other_release[connection.host_id]
            self._list_connections()
            self._changed.set()

    def _lose(self, host_id: HostId) -> None:
        del self._connections[host_id]
        self._list_connections()
        self._away_since_s[host_id] = time.monotonic()
        log.info("host disconnected", host=host_id)
        self.bulk.close(host_id)
        self.bulk_server.close(host_id)
        self._tell(host_id, False)


async def _connect(name: str, port: int) -> socket.socket:
    """Return a TCP connection on which nothing has been sent."""
    loop = asyncio.get_running_loop()
    async with asyncio.timeout(DIAL_TIMEOUT_S):
        transport, _ = await loop.create_connection(asyncio.Protocol, name, port)
    with contextlib.closing(transport):
        if transport.is_closing():
            raise ConnectionResetError("the connection was closed at once")
        plain: socket.socket = transport.get_extra_info("socket").dup()
        return plain
