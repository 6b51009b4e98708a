"""The wiring of a host's identity, its copy of the state, and its link to the cluster."""

from __future__ import annotations

import copy
import os
import secrets
import shutil
import socket
from collections.abc import Callable
from contextlib import AsyncExitStack

from hostd.backup.restoring import apply_restore, finish_restore
from hostd.carrier.client import Carrier
from hostd.clock import Clock
from hostd.config import Config
from hostd.control.access.identities import Identities
from hostd.control.hosts.policy import begin_policy
from hostd.control.lifecycle import Lifecycle
from hostd.control.settings.follower import SettingsFollower
from hostd.errors import ConfigError
from hostd.ids import HostId, is_guest, new_id
from hostd.log import get_logger
from hostd.migrations import migrate_directory
from hostd.peer import Cluster, apply_leaving, apply_pending
from hostd.peer.certificates import DomainCertificates
from hostd.peer.directories import kept_secret, lock_directory
from hostd.peer.guest_store import GuestStore, Lab, LabIssuer
from hostd.peer.people import PeopleTLS
from hostd.runtime.logs.logstore import GUEST_AGE_MAX_US, TOTAL_BYTES_MAX, LogStore
from hostd.runtime.volumes.late_mounts import missing_mounts
from hostd.store import History, Sealer, Store, recovery
from hostd.store.etcd import EtcdStore
from hostd.store.files.ballast import Ballast, balance_spare_inodes
from hostd.store.identity import Issuer
from hostd.store.location import NAME, place_state, state_path
from hostd.store.rollback.copies import make_rollback_copy

log = get_logger(__name__)


class State:
    """The parts that every other area needs: settings, clock, store, cluster, history and logs."""

    def __init__(
        self, config: Config, clock: Clock, stack: AsyncExitStack, restart: Callable[[], None]
    ) -> None:
        """Every area registers its cleanup on ``stack``, which runs it in reverse order."""
        self.config = copy.copy(config)  # The next run in this process may be in another lab.
        self.clock = clock
        self.stack = stack
        self.lifecycle = Lifecycle(clock.wall_us(), restart)
        self.data, self.run = config.data_dir, config.run_dir
        self.carrier = Carrier()
        stack.push_async_callback(self.carrier.close)

    async def open(self) -> None:
        """Lock the directories, open the store, and start to take part in the cluster.

        Raises:
            ConflictError: another daemon has one of the directories.
        """
        for path in (self.data, self.run):
            self.stack.callback(os.close, lock_directory(path))
        data, clock = self.data, self.clock
        self._place_state()
        self._make_room_for_start()
        make_rollback_copy(data)
        apply_restore(data)
        migrate_directory(data)
        if apply_leaving(data):
            log.info("this host left its cluster")
        if (joined := apply_pending(data)) is not None:
            log.info("joined", cluster=joined.reply.cluster_id, host=joined.reply.host_id)
        self.host_id = HostId(kept_secret(data / "host-id", lambda: new_id("ho")))
        if (restored := recovery.restore_staged(data / "state.db")) is not None:
            log.info("state comes from a backup", log_index=restored.applied)
        # A host that has joined a cluster waits with an empty state until the leader sends it.
        joins = (data / "hosts.json").exists()
        self.lab = Lab() if is_guest(self.host_id) else None
        self.store = await self._open_store(joins=joins)
        self.stack.push_async_callback(self.store.close)
        if not joins:
            await begin_policy(self.store, clock)
            await finish_restore(self.store, data, self.host_id, clock, is_new=restored is not None)
        self.cluster = Cluster(
            config=self.config, store=self.store, host_id=self.host_id, clock=clock
        )
        self.sealer = Sealer(self._shared_key("secret-key", lambda: secrets.token_hex(32)))
        self.settings = SettingsFollower(self.config, self.store, clock, self.sealer, self.host_id)
        await self.settings.start(joins=joins)
        self.stack.push_async_callback(self.cluster.close)
        # What follows takes seconds on a busy machine, and the others may need this host's vote.
        self.cluster.begin()
        await self.cluster.ask_members()
        self.history = History(data / "history.db", clock=clock)
        self.stack.callback(self.history.close)
        self.logs = LogStore(
            data / "logs",
            bytes_max=self.config.runtime.log_bytes_max,
            total_bytes_max=min(TOTAL_BYTES_MAX, shutil.disk_usage(data).total // 10),
            clock=self.clock,
            spares_found=self.lab is None,
            age_max_us=None if self.lab is None else GUEST_AGE_MAX_US,
        )
        self.stack.callback(self.logs.close)
        self.issuer = Issuer(self.config.api.oidc_issuer, sealer=self.sealer, clock=clock)
        self.settings.listeners.append(lambda: self.issuer.set_url(self.config.api.oidc_issuer))
        if self.lab is not None:
            assert isinstance(self.store, GuestStore)
            self.lab.cluster = self.cluster
            self.store.follow(self.lab)
            self.issuer = LabIssuer(self.lab, sealer=self.sealer, clock=clock)
        token = self._shared_key("api-token", lambda: f"hd_{secrets.token_hex(20)}")
        self.identities = Identities(self.store, clock, token, self.sealer)
        self.tls = PeopleTLS(self.config, self.cluster, clock)
        self.certificates = DomainCertificates(
            self.config.web, store=self.store, sealer=self.sealer, clock=clock
        )

    def _make_room_for_start(self) -> None:
        """The data directory has a ballast also if the state lies on another disk."""
        balance_spare_inodes(self.data / "spare-inodes")
        for database in {self.data / NAME, state_path(self.data)}:
            ballast = Ballast(database)
            ballast.make_room_for_start()
            ballast.refill()
            # This runs after all parts have closed, and takes the space that they have freed.
            self.stack.callback(ballast.refill, is_stopping=True)

    def _place_state(self) -> None:
        directory = self.config.store.directory
        if directory and (missing := missing_mounts([directory])):
            raise ConfigError(
                f"store.directory is on {missing[0]}, which is not mounted",
                hint=f"run: mount {missing[0]}",
            )
        place_state(self.data, directory)

    async def _open_store(self, *, joins: bool) -> Store:
        path, clock = state_path(self.data), self.clock
        if self.lab is not None:
            return await GuestStore.open(path, clock=clock, joins=joins)
        if self.config.store.engine == "etcd":
            return await EtcdStore.open_on(self.config.store, path, clock=clock, joins=joins)
        return await Store.open(path, clock=clock, joins=joins)

    def _shared_key(self, name: str, make: Callable[[], str]) -> str:
        """One that all hosts of the lab have. A guest's opens nothing, and is not kept."""
        return kept_secret(self.data / name, make) if self.lab is None else make()

    def host_name(self) -> str:
        """Return the name that this host has in the cluster."""
        row = self.cluster.hosts.get(self.host_id)
        return row.name if row is not None else socket.gethostname()
