"""The leader's way into instances: by SSH until their daemon runs, then over the hosts' port."""

from __future__ import annotations

import asyncio
import contextlib
import operator
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, get_args

import msgspec

from hostd.clock import Clock
from hostd.cloud.bootstrap import instance, link, user_data
from hostd.cloud.bootstrap.boot import BootError, Notice, Step, Target
from hostd.cloud.bootstrap.payload import check_payload
from hostd.cloud.controller.instance_setup import Welcome
from hostd.config import Config
from hostd.errors import ConnectionError, Error, TimeoutError
from hostd.peer import Cluster
from hostd.peer.guest_admission import Admission, admit_guest
from hostd.peer.joining import advertised_address
from hostd.store import Store

if TYPE_CHECKING:
    from hostd.cloud.bootstrap.bootstrap import Bootstrap
    from hostd.ids import HostId
    from hostd.model.cloud import Finding, Offer, ProviderName
    from hostd.peer import Peers

SENDERS_MAX = 4
CONNECT_S = 60.0
ASK_S = 5.0
LINK_FRESH_US = 600_000_000
"""Instances of a pool that boot within this time share one measurement of the link."""
INHERITED = (
    "log_level",
    "fs.fetch_timeout_s",
    "runtime.memory_default_mib",
    "runtime.log_bytes_max",
    "runtime.stop_grace_s",
    "runtime.outlive_s",
    "runtime.patience_min_s",
    "runtime.patience_max_s",
)
"""The leader's settings that instances get: they say how work is run, not where."""


class InstanceBoot:
    """``Boot``, which describes its methods."""

    new_keys = staticmethod(user_data.new_keys)
    user_data = staticmethod(user_data.user_data)

    def __init__(self, config: Config, store: Store, clock: Clock, cluster: Cluster) -> None:
        self._config = config
        self._store = store
        self._clock = clock
        self._cluster = cluster
        self._settings = config.cloud
        self._senders = asyncio.Semaphore(SENDERS_MAX)
        self._measuring = asyncio.Lock()
        self._links: dict[str, tuple[link.Link, int]] = {}
        """By pool: its last measurement, and until when that is fresh."""

    def check(self, offers: tuple[Offer, ...]) -> tuple[Finding, ...]:
        """One finding for each architecture that has no baked image."""
        architectures = sorted({offer.architecture for offer in offers if not offer.is_baked})
        return tuple(check_payload(each, self._settings.bundle_dir) for each in architectures)

    async def bootstrap(self, target: Target, on_step: Callable[[Step], None]) -> None:
        """The sshd ends last, by the daemon: a new leader always has one of the two ways in."""
        steps = await self._steps(target, on_step)
        await self._cluster.found()
        peers, why = self._peers(), ""
        start = partial(steps.start, partial(self._admit, target))
        while True:
            if target.host_id not in peers.connected:
                if why := await steps.attempt(start, last=why):
                    continue
                steps.on_step("connect")
                await self._wait_connected(target)
            with contextlib.suppress(ConnectionError, TimeoutError):
                await self._seal(target.host_id)
                return

    async def prepare_image(self, target: Target, on_step: Callable[[Step], None]) -> None:
        """All by SSH."""
        steps, why = await self._steps(target, on_step), ""
        while why := await steps.attempt(steps.prepare_image, last=why):
            pass

    async def measure_link(self, target: Target) -> float:
        """Only one instance measures at a time, since they would share the link."""
        ask, name = link.asker(self._peers(), target.host_id), target.pool.name
        async with self._measuring:
            now_us = self._clock.monotonic_us()
            if name not in self._links or self._links[name][1] <= now_us:
                self._links[name] = await link.measure(ask), now_us + LINK_FRESH_US
        measured = self._links[name][0]
        await ask(link.Probe(to_lab_bytes_per_s=measured.to_lab))
        return measured.from_lab

    async def renew(self, host_id: HostId, lease_s: float) -> None:
        """The instance counts from when it hears of it: no two clocks are compared."""
        lease = instance.Lease(lease_s)
        await self._peers().request(
            host_id, instance.LEASE, lease, instance.Nothing, timeout_s=ASK_S
        )

    async def notice(self, host_id: HostId, provider: ProviderName) -> Notice | None:
        """At the address that this host's settings name."""
        question = instance.NoticeQuestion(provider, self._settings.metadata_url)
        answer = await self._peers().request(
            host_id, instance.NOTICE, question, instance.NoticeAnswer, timeout_s=ASK_S
        )
        return answer.notice

    def _peers(self) -> Peers:
        if (peers := self._cluster.peers) is None:
            raise ConnectionError("this host is not connected to others yet")
        return peers

    async def _steps(self, target: Target, on_step: Callable[[Step], None]) -> Bootstrap:
        """``on_step`` hears of each step once, also when a lost connection repeats it."""
        ahead = list(get_args(Step))

        def tell(step: Step) -> None:
            if step in ahead:
                del ahead[: ahead.index(step) + 1]
                on_step(step)

        tell("sshd")
        return (await asyncio.to_thread(_load_steps))(
            target=target, on_step=tell, bundle_dir=self._settings.bundle_dir, senders=self._senders
        )

    async def _admit(self, target: Target, request: str) -> bytes:
        pool = target.pool
        listen = f"0.0.0.0:{pool.peer_port}"
        address = advertised_address(listen, target.public_address)
        try:
            admission = await admit_guest(
                self._cluster,
                self._store,
                self._clock,
                host_id=target.host_id,
                request=request,
                name=target.launch_id,
                site=pool.name,
                address=address,
                private_address=advertised_address(listen, target.private_address),
                ends_at_us=target.ends_at_us,
                labels={"pool": pool.name, "zone": target.offer.zone, "type": target.offer.type},
            )
        except (ConnectionError, TimeoutError) as error:
            raise ConnectionError(f"the admission is not recorded yet: {error}") from error
        except Error as error:
            raise BootError(f"the instance was not admitted: {error}", hint=error.hint) from error
        return welcome_for(self._config, admission, listen=listen, address=address)

    async def _wait_connected(self, target: Target) -> None:
        try:
            await self._peers().wait_connected(target.host_id, timeout_s=CONNECT_S)
        except TimeoutError as error:
            raise BootError(
                f"hostd runs on the instance, but {error}",
                hint=f"a firewall of the lab or the cloud may close port {target.pool.peer_port}:"
                " open it, or give the pool another",
            ) from error

    async def _seal(self, host_id: HostId) -> None:
        nothing, timeout_s = instance.Nothing(), instance.SEAL_TIMEOUT_S + ASK_S
        try:
            await self._peers().request(
                host_id, instance.SEAL, nothing, instance.Nothing, timeout_s=timeout_s
            )
        except ConnectionError, TimeoutError:
            await asyncio.sleep(0.1)
            raise
        except Error as error:
            raise BootError(str(error)) from error


def welcome_for(config: Config, admission: Admission, *, listen: str, address: str) -> bytes:
    """Return what a new guest is told: its admission, and its settings."""
    settings = {key: operator.attrgetter(key)(config) for key in INHERITED}
    settings |= {"peer.listen": listen, "peer.advertise": address}
    settings |= {"api.listen": "", "web.listen": ""}
    return msgspec.json.encode(Welcome(admission, settings))


def _load_steps() -> type[Bootstrap]:
    """Only who launches an instance pays for paramiko."""
    from hostd.cloud.bootstrap.bootstrap import Bootstrap  # noqa: PLC0415

    return Bootstrap
