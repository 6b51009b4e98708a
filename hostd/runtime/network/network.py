"""The containers' network: one bridge, a block of addresses, and namespaces made ahead.

Everything that talks to the kernel runs in one thread, in order; it starts in the host's network
namespace and returns to it after each namespace it makes. ``take`` gives a prepared namespace at
once while the pool is filled again behind it.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import secrets
import socket
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from pathlib import Path

from hostd.errors import ConfigError, ContainerStartError, ResourceExhaustedError
from hostd.log import get_logger
from hostd.model.gangs import Gang
from hostd.runtime.firewall.firewall import LabAddresses, Limit, Nft, Opening, Rules, openable
from hostd.runtime.firewall.firewall_keeper import FirewallKeeper
from hostd.runtime.firewall.firewall_watch import FirewallWatch
from hostd.runtime.firewall.ip_forwarding import IPForwarding
from hostd.runtime.naming import Names
from hostd.runtime.network import gang_network, rtnetlink
from hostd.runtime.network.netns import Attachment, NamespaceMaker, NetworkNamespace
from hostd.runtime.network.resolver import RESOLV_CONF, Resolver, read_resolver
from hostd.runtime.network_sweep import leave_host_firewalls, remove_leftovers
from hostd.runtime.spec import NetworkMode

log = get_logger(__name__)

BLOCK_PREFIX = 22
"""Addresses of one daemon: 1,021 containers, as many as one bridge has ports (1,023). A /16 has
room for 64 daemons on one machine."""

SUBNET_PREFIX_MIN, SUBNET_PREFIX_MAX = 8, 29

POOL_READY = {"bridge": 16, "none": 2}
"""Namespaces kept ready. A burst of 100 starts takes longer per container (20 ms) than the pool
needs for a new one (2 ms), so few are enough; an idle one costs some 100 KiB of kernel memory."""

STEP_TIMEOUT_S = 30.0
"""For the network thread to do one thing, with everything queued before it."""

SET_UP_TIMEOUT_S = 120.0
"""The same for the bridge and the first rules, for which the kernel may load modules."""

LOCK_TIMEOUT_S = 5.0
MTU_DEFAULT = 1500
REPORTS_PER_MINUTE = 20
"""Of restored rules: a program that removes them without end must not fill log and events."""


def parse_subnet(text: str) -> ipaddress.IPv4Network:
    """Read the setting ``runtime.subnet``.

    Raises:
        ConfigError: no IPv4 network, or one without room for a container.
    """
    try:
        subnet = ipaddress.IPv4Network(text)
    except ValueError as error:
        raise ConfigError(f"runtime.subnet is {text!r}, expected such as 10.117.0.0/16") from error
    if not SUBNET_PREFIX_MIN <= subnet.prefixlen <= SUBNET_PREFIX_MAX:
        raise ConfigError(
            f"runtime.subnet is {text!r}, expected a /{SUBNET_PREFIX_MIN} to /{SUBNET_PREFIX_MAX}"
        )
    return subnet


def choose_block(
    subnet: ipaddress.IPv4Network, taken: Iterable[ipaddress.IPv4Network], start: int
) -> ipaddress.IPv4Network:
    """Pick a part of the subnet that overlaps nothing, beginning with the ``start``-th.

    Networks that are wider than the subnet (a VPN's 10.0.0.0/8) do not count: ours is more
    specific.

    Raises:
        ContainerStartError: every block is in use.
    """
    size = max(BLOCK_PREFIX, subnet.prefixlen)
    blocks = 1 << (size - subnet.prefixlen)
    inside = [n for n in taken if n.prefixlen > 0 and n.subnet_of(subnet)]
    for n in range(blocks):
        base = int(subnet.network_address) + (((start + n) % blocks) << (32 - size))
        block = ipaddress.IPv4Network((base, size))
        if not any(block.overlaps(other) for other in inside):
            return block
    raise ContainerStartError(
        f"all {blocks} blocks of {subnet} are in use on this machine",
        hint="set runtime.subnet to a free range",
    )


@dataclass(slots=True)
class _Addresses:
    """Hands out the addresses of a block in turn, so that one comes back as late as possible."""

    block: ipaddress.IPv4Network
    used: set[int] = field(default_factory=set)
    last: int = 1

    def take(self) -> ipaddress.IPv4Address:
        count = self.block.num_addresses
        for _ in range(count):
            self.last = 2 if self.last + 1 >= count - 1 else self.last + 1
            if self.last not in self.used:
                self.used.add(self.last)
                return self.block.network_address + self.last
        raise ResourceExhaustedError(
            f"all {count - 3} container addresses of {self.block} are in use"
        )

    def keep(self, addresses: Iterable[ipaddress.IPv4Address | None]) -> None:
        """These are in use from before."""
        base = int(self.block.network_address)
        self.used.update(int(address) - base for address in addresses if address is not None)

    def give_back(self, address: ipaddress.IPv4Address) -> None:
        self.used.discard(int(address) - int(self.block.network_address))


class Network:
    """Bridge, firewall and namespaces of one daemon."""

    def __init__(
        self, *, names: Names, run_dir: Path, subnet: str, is_router: bool = False
    ) -> None:
        self._names = names
        self._run_dir = run_dir
        self._is_router = is_router
        self._openings: tuple[Opening, ...] = ()
        self._lab = LabAddresses()
        self.gateway_port: int | None = None
        """Set before ``start``: the daemon serves containers on this TCP port of their gateway."""
        self._directory = run_dir / "netns"
        self.resolv_conf = run_dir / "resolv.conf"
        self._subnet = parse_subnet(subnet)
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="hostd-network")
        self._ready: dict[NetworkMode, deque[NetworkNamespace]] = {
            "bridge": deque(),
            "none": deque(),
        }
        self._recycled: deque[NetworkNamespace] = deque()
        self._coming: dict[NetworkMode, int] = {"bridge": 0, "none": 0}
        self._serial = secrets.randbits(30)
        self._resolver_stamp: tuple[int, int] | None = None
        self._closed = False
        self._started = False
        self.restored: Callable[[str], None] = lambda _: None
        """Told on the event loop, in words, what of the firewall had to be put back."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._reported_at: deque[float] = deque(maxlen=REPORTS_PER_MINUTE)
        self._watch = FirewallWatch(
            names.bridge, admitted=lambda name: self._report(f"the way through {name}")
        )
        self._kept_limits: dict[ipaddress.IPv4Address, Limit] = {}
        # What follows belongs to the network thread.
        self._maker: NamespaceMaker | None = None
        self._nft: Nft | None = None
        self._firewall: FirewallKeeper | None = None
        self._addresses: _Addresses | None = None
        self._gang_hosts: dict[Path, tuple[str, ...]] = {}
        """By namespace."""
        self._bridge_index = 0
        self._mtu = MTU_DEFAULT

    async def start(self, kept: Sequence[NetworkNamespace] = ()) -> None:
        """Remove what an earlier daemon left, make the bridge and load the rules.

        Args:
            kept: namespaces of containers that go on; they keep the bridge and its addresses.

        Raises:
            ContainerStartError: the kernel or nft refused; the text says what.
        """
        self._loop = asyncio.get_running_loop()
        try:
            firewall = await self._call(lambda: self._set_up(kept), SET_UP_TIMEOUT_S)
        except OSError as error:
            raise ContainerStartError(
                f"container network cannot be set up: {error}",
                hint="hostd doctor names what is missing",
            ) from error
        self._started = True
        for kind in POOL_READY:
            self._refill("bridge" if kind == "bridge" else "none")
        await asyncio.to_thread(
            self._watch.begin,
            firewall.monitor.fileno(),
            lambda: self._thread.submit(firewall.repair).result(STEP_TIMEOUT_S),
        )

    async def close(self) -> None:
        """Remove everything; containers must be gone."""
        self._closed = True
        self._started = False
        await asyncio.to_thread(self._watch.end)
        with contextlib.suppress(OSError, TimeoutError):
            await self._call(self._tear_down)
        await asyncio.to_thread(self._thread.shutdown)

    @property
    def block(self) -> ipaddress.IPv4Network | None:
        """The addresses of this daemon's containers; None before ``start``."""
        return self._addresses.block if self._addresses is not None else None

    @property
    def name_servers(self) -> list[str]:
        """Those of containers, as this host reaches them."""
        resolver = self._keeper().rules.resolver
        return [str(each) for each in resolver.servers or (resolver.loopback,) if each is not None]

    async def limit(self, address: str, limit: Limit | None) -> None:
        """Replace a container's limit, also for its open connections; in the order of calls.

        Raises:
            ContainerStartError: nft refused; the old limit holds.
        """
        try:
            await self._call(lambda: self._keeper().limit(ipaddress.IPv4Address(address), limit))
        except OSError as error:
            raise ContainerStartError(f"network policy cannot be set: {error}") from error

    def keep_limit(self, address: str, limit: Limit) -> None:
        """Before ``start``: a container that goes on is never without this limit."""
        self._kept_limits[ipaddress.IPv4Address(address)] = limit

    async def open_servers(self, openings: tuple[Opening, ...], lab: LabAddresses) -> None:
        """Replace what is opened to containers, and what is closed to sandboxes. Raises OSError.

        It may be called before ``start``.
        """
        self._openings, self._lab = openings, lab
        rules = self._firewall.rules if self._firewall is not None else None
        if rules is not None and (rules.openings, rules.lab) != (openings, lab):
            await self._call(lambda: self._load_rules(self._keeper().rules.resolver))

    async def close_gateway_port(self) -> None:
        """Close ``gateway_port`` again, because the daemon does not listen there. OSError."""
        self.gateway_port = None
        await self._call(lambda: self._load_rules(self._keeper().rules.resolver))

    async def take_denied(self) -> list[tuple[str, str, str]]:
        """Source, destination and port of what was refused since the last call. OSError."""
        firewall = self._firewall
        return [] if firewall is None else await self._call(firewall.take_denied)

    async def take(
        self, kind: NetworkMode, opened: Sequence[str] = (), *, recycled: bool = False
    ) -> NetworkNamespace:
        """A namespace for one container; give it to ``release`` in the end.

        Args:
            kind: connected to the bridge, with a loopback device only, or the host's own.
            opened: addresses in closed ranges that it may reach.
            recycled: one from ``recycle`` will do.

        Raises:
            InvalidError: an address that is none.
            ContainerStartError, ResourceExhaustedError: none can be made.
        """
        targets = tuple(openable(text) for text in opened)
        self._refresh_resolver()
        ready = (
            self._recycled
            if recycled and kind == "bridge" and self._recycled
            else self._ready.get(kind)
        )
        try:
            namespace = ready.popleft() if ready else await self._call(lambda: self._make(kind))
        except OSError as error:
            raise ContainerStartError(f"network namespace cannot be made: {error}") from error
        if kind != "host":
            self._refill(kind)
        source = namespace.address
        if source is not None and targets:
            try:
                await self._call(lambda: self._keeper().open(source, targets))
            except BaseException:
                self.release(namespace)
                raise
        return namespace

    async def open_more(self, namespace: NetworkNamespace, opened: Sequence[str]) -> None:
        """Add to the addresses that ``take`` has opened for a namespace. Raises OSError."""
        source, targets = namespace.address, tuple(openable(text) for text in opened)
        if source is not None and targets:
            # One thread works in order, so this comes before a later ``release`` frees the source.
            await self._call(lambda: self._keeper().open(source, targets))

    async def reserve(self, kind: NetworkMode) -> NetworkNamespace:
        """As ``take``, for a container whose user namespace must own it; ``take_over`` follows."""
        self._refresh_resolver()
        return await self._call(lambda: self._make(kind, is_reserved=True))

    async def take_over(self, namespace: NetworkNamespace, pid: int) -> None:
        """Make the empty namespace of a process the one that was reserved. OSError."""

        def connect() -> None:
            assert self._maker is not None
            address, interface = namespace.address, namespace.interface
            attachment = self._attachment(address, interface) if address and interface else None
            self._maker.take_over(pid, namespace.path, attachment)

        await self._call(connect)

    async def join(
        self, namespace: NetworkNamespace, gang: Gang, rank: int, underlay: gang_network.Underlay
    ) -> NetworkNamespace:
        """Connect a namespace of the bridge to its gang's network too; it takes that one's place.

        Raises:
            ContainerStartError: the kernel or nft refused.
        """
        joined = replace(namespace, gang_hosts=tuple(sorted(set(map(str, underlay.hosts)))))

        def connect() -> None:
            assert self._maker is not None
            self._gang_hosts[joined.path] = joined.gang_hosts
            self._admit_gangs()
            with self._maker.entered(joined.path) as fd:
                self._maker.outside.run([gang_network.new_device(gang, rank, underlay, fd)])
                gang_network.configure(gang, rank, underlay, fd, self._keeper().rules.gateway)

        try:
            await self._call(connect)
        except OSError as error:
            raise ContainerStartError(
                f"the gang's network cannot be made: {error}",
                hint="the kernel needs its module vxlan",
            ) from error
        return joined

    async def socket_in(
        self, namespace: NetworkNamespace, family: int = socket.AF_INET
    ) -> socket.socket:
        """A TCP socket of a namespace that does not block. OSError."""

        def make() -> socket.socket:
            assert self._maker is not None
            with self._maker.entered(namespace.path):
                return socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)

        return await self._call(make)

    def release(self, namespace: NetworkNamespace) -> None:
        """Delete a namespace, soon; may be repeated."""
        with contextlib.suppress(RuntimeError):  # The thread is gone: so is the namespace.
            self._thread.submit(self._delete, namespace)

    def recycle(self, namespace: NetworkNamespace) -> None:
        """As ``release``, but one in which nothing was sent is as good as new, and is taken again.

        Making and deleting one is an eighth of what a short job costs. Only for the namespace of a
        container that had no limit, nothing opened, and no privileges.
        """
        with contextlib.suppress(RuntimeError):  # As in ``release``.
            self._thread.submit(self._recycle, namespace)

    def _recycle(self, namespace: NetworkNamespace) -> None:
        """In the network thread."""
        with contextlib.suppress(OSError):
            has_room = len(self._recycled) < POOL_READY["bridge"]
            if has_room and self._maker is not None and self._maker.is_unused(namespace.path):
                self._recycled.append(namespace)
                return
        self._delete(namespace)

    async def mount_sysfs(self, namespace: NetworkNamespace, target: Path) -> None:
        """Show a namespace's devices in a directory; the caller unmounts it. OSError."""
        await self._call(lambda: self._mount_sysfs(namespace, target))

    def _mount_sysfs(self, namespace: NetworkNamespace, target: Path) -> None:
        assert self._maker is not None
        self._maker.mount_sysfs(namespace.path, target)

    async def use_resolver(self, resolver: Resolver) -> None:
        """Give containers other name servers, those that run already included."""
        await self._call(lambda: self._load_rules(resolver))

    async def _call[T](self, function: Callable[[], T], timeout_s: float = STEP_TIMEOUT_S) -> T:
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(timeout_s):
            return await loop.run_in_executor(self._thread, function)

    def _keeper(self) -> FirewallKeeper:
        assert self._firewall is not None, "not started"
        return self._firewall

    def _report(self, what: str) -> None:
        """From any thread: a part of the firewall was put back."""
        assert self._loop is not None
        with contextlib.suppress(RuntimeError):  # The loop has ended.
            self._loop.call_soon_threadsafe(self._tell, what)

    def _tell(self, what: str) -> None:
        now, earlier = time.monotonic(), self._reported_at
        if len(earlier) < REPORTS_PER_MINUTE or now - earlier[0] > 60:
            earlier.append(now)
            log.warning("firewall restored after another program changed it", restored=what)
            self.restored(what)

    def _refill(self, kind: NetworkMode) -> None:
        """Order as many namespaces as the pool lacks."""
        loop = asyncio.get_running_loop()
        while not self._closed and len(self._ready[kind]) + self._coming[kind] < POOL_READY[kind]:
            self._coming[kind] += 1
            future = self._thread.submit(self._make, kind)
            future.add_done_callback(
                lambda done: loop.call_soon_threadsafe(self._arrived, kind, done)
            )

    def _arrived(self, kind: NetworkMode, done: Future[NetworkNamespace]) -> None:
        self._coming[kind] -= 1
        error = done.exception()
        if error is not None:
            # The next take() makes one itself and reports why it cannot.
            log.warning("network namespace not made ahead", error=str(error))
        elif self._closed:
            self.release(done.result())
        else:
            self._ready[kind].append(done.result())

    # --- in the network thread --------------------------------------------------------------------

    def _set_up(self, kept: Sequence[NetworkNamespace]) -> FirewallKeeper:
        self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._maker = NamespaceMaker(self._directory)
        self._nft = Nft()
        outside = self._maker.outside
        block = _block_of(kept, outside)
        spared = [each for each in kept if block is not None or each.address is None]
        remove_leftovers(self._names, self._directory, outside, self._nft, spared)
        if block is not None:
            self._bridge_index = socket.if_nametoindex(self._names.bridge)
            self._mtu = _uplink_mtu(outside)
            self._addresses = _Addresses(block)
            self._addresses.keep(each.address for each in kept)
        else:
            self._make_block(outside)
        self._firewall = FirewallKeeper(
            self._names,
            self._nft,
            IPForwarding(self._nft, self._run_dir, is_router=self._is_router),
            restored=self._report,
            others_changed=self._watch.others_changed,
        )
        self._gang_hosts = {each.path: each.gang_hosts for each in kept if each.gang_hosts}
        self._firewall.gang_hosts = frozenset[str]().union(*self._gang_hosts.values())
        alive = {each.address for each in kept}
        limits = {source: each for source, each in self._kept_limits.items() if source in alive}
        self._firewall.start(self._rules_for(read_resolver()), limits, adopts=block is not None)
        self._write_resolv_conf()
        return self._firewall

    def _make_block(self, outside: rtnetlink.RouteSocket) -> None:
        with _machine_lock():
            taken = [i.network for i in outside.addresses()]
            taken += [route.destination for route in outside.routes()]
            block = choose_block(self._subnet, taken, int(self._names.tag, 16))
            self._addresses = _Addresses(block)
            self._mtu = _uplink_mtu(outside)
            self._make_bridge(block)

    def _make_bridge(self, block: ipaddress.IPv4Network) -> None:
        assert self._maker is not None
        outside, name = self._maker.outside, self._names.bridge
        mac = b"\x02" + bytes.fromhex(self._names.tag.zfill(10))
        outside.run([rtnetlink.new_bridge(name, mtu=self._mtu, mac=mac)])
        self._bridge_index = socket.if_nametoindex(name)
        outside.run(
            [
                rtnetlink.without_ipv6(name),
                *rtnetlink.add_labelled_address(
                    self._bridge_index, _gateway_of(block), self._names.bridge_label
                ),
                rtnetlink.set_up(self._bridge_index),
            ]
        )

    def _load_rules(self, resolver: Resolver) -> None:
        self._keeper().load(self._rules_for(resolver))
        self._write_resolv_conf()

    def _rules_for(self, resolver: Resolver) -> Rules:
        assert self._addresses is not None
        block = self._addresses.block
        return Rules(
            table=self._names.nft_table,
            bridge=self._names.bridge,
            pool=block,
            gateway=block.network_address + 1,
            resolver=resolver,
            openings=self._openings,
            gateway_port=self.gateway_port,
            lab=self._lab,
        )

    def _write_resolv_conf(self) -> None:
        rules = self._keeper().rules
        if rules.resolver.loopback is not None and not rules.resolver.servers:
            # The bridge hands DNS to a loopback address of this host; to_host lets only that pass.
            Path(f"/proc/sys/net/ipv4/conf/{self._names.bridge}/route_localnet").write_text("1")
        # Written in place: containers have this very file bound.
        self.resolv_conf.write_text(rules.resolver.text(rules.gateway))
        self.resolv_conf.chmod(0o644)

    def _refresh_resolver(self) -> None:
        """When the host's name servers changed, follow."""
        try:
            status = RESOLV_CONF.stat()
            stamp = (status.st_ino, status.st_mtime_ns)
        except OSError:
            return
        if self._resolver_stamp not in (None, stamp):
            self._thread.submit(self._follow_resolver)
        self._resolver_stamp = stamp

    def _follow_resolver(self) -> None:
        try:
            self._load_rules(read_resolver())
        except OSError:
            log.exception("name servers of containers not updated")

    def _make(self, kind: NetworkMode, *, is_reserved: bool = False) -> NetworkNamespace:
        assert self._maker is not None
        make = self._maker.reserve if is_reserved else self._maker.make
        self._serial += 1
        name = self._names.netns(self._serial)
        if kind == "none":
            return make(name, None)
        if kind == "host":
            return self._maker.pin_home(name)
        assert self._addresses is not None
        address = self._addresses.take()
        try:
            return make(name, self._attachment(address, self._names.veth(self._serial)))
        except BaseException:
            self._addresses.give_back(address)
            raise

    def _attachment(self, address: ipaddress.IPv4Address, interface: str) -> Attachment:
        assert self._addresses is not None
        block = self._addresses.block
        return Attachment(
            host_interface=interface,
            bridge_index=self._bridge_index,
            mtu=self._mtu,
            address=ipaddress.IPv4Interface((int(address), block.prefixlen)),
            gateway=block.network_address + 1,
        )

    def _close(self, source: ipaddress.IPv4Address) -> None:
        if self._firewall is None:
            return
        try:
            self._firewall.forget(source)
        except OSError:
            log.exception("rules of an address not removed", source=str(source))

    def _admit_gangs(self) -> None:
        self._keeper().admit_gangs(frozenset[str]().union(*self._gang_hosts.values()))

    def _delete(self, namespace: NetworkNamespace) -> None:
        if not namespace.path.exists():
            return
        NamespaceMaker.delete(namespace.path)
        if self._gang_hosts.pop(namespace.path, None) and self._firewall is not None:
            with contextlib.suppress(OSError):  # The next change makes up for it.
                self._admit_gangs()
        if namespace.address is not None and self._addresses is not None:
            self._close(namespace.address)
            self._addresses.give_back(namespace.address)

    def _tear_down(self) -> None:
        for pool in (*self._ready.values(), self._recycled):
            while pool:
                self._delete(pool.popleft())
        if self._maker is None or self._nft is None:
            return
        if self._firewall is not None:
            self._firewall.close()
            self._firewall = None
        remove_leftovers(self._names, self._directory, self._maker.outside, self._nft)
        leave_host_firewalls(self._names)
        IPForwarding(self._nft, self._run_dir).end()
        self._nft.close()
        self._maker.close()
        self._maker = self._nft = None


def _gateway_of(block: ipaddress.IPv4Network) -> ipaddress.IPv4Interface:
    return ipaddress.IPv4Interface((int(block.network_address) + 1, block.prefixlen))


def _block_of(
    kept: Sequence[NetworkNamespace], outside: rtnetlink.RouteSocket
) -> ipaddress.IPv4Network | None:
    """The network that the bridge of these containers has; None when there is none to keep."""
    addresses = {each.address for each in kept} - {None}
    for interface in outside.addresses():
        if interface.ip not in addresses and any(a in interface.network for a in addresses if a):
            return interface.network
    return None


def _uplink_mtu(outside: rtnetlink.RouteSocket) -> int:
    """The smallest MTU of interfaces with a default route."""
    by_index = {link.index: link.mtu for link in outside.links()}
    uplinks = [r.out_index for r in outside.routes() if r.destination.prefixlen == 0]
    mtus = [by_index[i] for i in uplinks if i is not None and by_index.get(i)]
    return min(mtus, default=MTU_DEFAULT)


@contextlib.contextmanager
def _machine_lock() -> Iterator[None]:
    """Held while a block is chosen: two daemons that start at once must not choose the same.

    An abstract unix socket is visible in one network namespace only, which is exactly the scope.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as lock:
        deadline = time.monotonic() + LOCK_TIMEOUT_S
        while True:
            try:
                lock.bind("\0hostd-network-blocks")
                break
            except OSError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.02)
        yield
