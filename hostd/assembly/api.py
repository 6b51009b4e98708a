"""The wiring of the API: the parts that its handlers may name, and its two servers."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from hostd.agent.agent import Agent
from hostd.agent.entry.ssh import SshServers
from hostd.agent.entry.ssh_kit import SshKit
from hostd.agent.entry.stacks import StackReader
from hostd.agent.functions.credentials import ContainerCredentials
from hostd.agent.functions.launcher import Launcher
from hostd.api.answering import Answering
from hostd.api.auth.content_access import ContentAccess
from hostd.api.auth.link_uses import LinkUses
from hostd.api.auth.parts import AuthParts
from hostd.api.auth.workspace_passes import WorkspacePasses
from hostd.api.binding import Parts, part_of
from hostd.api.downloads import Downloads
from hostd.api.entrance import Entrance
from hostd.api.forwarding import Forwarder
from hostd.api.gateway.model_gate import ModelGate
from hostd.api.gateway.web_admission import WebAdmission
from hostd.api.gateway.web_browsers import Browsers
from hostd.api.gateway.web_exchange import WebClient
from hostd.api.gateway.web_server import WebServer
from hostd.api.gateway.workspace_gate import WorkspaceGate
from hostd.api.heartbeats import DiskProbe, is_any_disk_stalled, touch_store
from hostd.api.reader_address import ReaderAddresses
from hostd.api.routes.artifacts import CallFiles
from hostd.api.routes.sandbox_start import StartAnswers
from hostd.api.routes.status import ADDRESSES
from hostd.api.server import APIServer, application
from hostd.api.upload_relay import UploadRelay
from hostd.build import Builder
from hostd.clock import Clock
from hostd.config import Config
from hostd.control.access.guest_grants import GuestGrants
from hostd.control.access.identities import Identities
from hostd.control.access.known_rights import KnownRights
from hostd.control.access.tree_search import TreeSearch
from hostd.control.lifecycle import Lifecycle
from hostd.control.settings.follower import SettingsFollower
from hostd.control.storage.copy_reports import CopyReports
from hostd.control.storage.external.monitor import ExternalMonitor
from hostd.control.usage.metrics import Metrics
from hostd.fs import CAS, FileSystem, ImageStore, StoreKeeper
from hostd.fs.streaming.reader import ContentReader
from hostd.functions import Scheduler
from hostd.functions.cluster_launcher import ClusterLauncher
from hostd.functions.durable import DurableCalls
from hostd.ids import HostId
from hostd.jobs.controller import JobController
from hostd.peer import Cluster
from hostd.peer.guest_store import Lab
from hostd.peer.pace import FailedSignIns
from hostd.peer.people import PeopleTLS
from hostd.runtime import Runtime
from hostd.runtime.attachments import Attachments
from hostd.runtime.gpu.gpu_guard import GPUGuard
from hostd.runtime.meter import Meter
from hostd.runtime.network.tunnels import Tunnels
from hostd.runtime.sweep import KITS
from hostd.runtime.volumes.volumes import VolumeWriter
from hostd.sandbox.snapshots import Snapshots
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.store import History, Sealer, Store
from hostd.store.identity import Issuer

if TYPE_CHECKING:
    from hostd.assembly import Assembly


def api_parts(daemon: Assembly) -> Parts:
    """Return every part that a handler, a rule, a guard or a middleware may name, by its type."""
    state, content, host = daemon.state, daemon.content, daemon.host
    work, control = daemon.work, daemon.control
    addresses = ReaderAddresses(state.config, state.host_id, state.tls, host.caches)
    forwarder = Forwarder(state.cluster, state.lab, state.lifecycle, addresses, state.config.socket)
    rights = KnownRights(state.config, state.cluster, state.identities)
    sign_ins = FailedSignIns(state.clock, lambda event: state.history.record_event(event))
    downloads = Downloads(content.fs.reader, control.leases, forwarder)
    web_leader = daemon.web_client.leader
    web_sign_ins = FailedSignIns(state.clock, lambda event: state.history.record_event(event))
    web_admission = WebAdmission(
        state.config,
        state.clock,
        web_leader,
        work.dispatcher,
        rights,
        work.credentials,
        web_sign_ins,
    )
    own = (
        web_admission,
        downloads,
        addresses,
        forwarder,
        rights,
        content.storage.holders.transfers,
        Answering(state.store, state.cluster, state.lifecycle, forwarder, rights, downloads),
        UploadRelay(control.upload_hosts, forwarder),
        DiskProbe(
            partial(touch_store, content.cas),
            is_any_stalled=partial(is_any_disk_stalled, state.store, state.cluster),
        ),
        Entrance(
            host.runtime,
            work.agent,
            control.containers,
            control.sandbox_control,
            forwarder,
        ),
        SshServers(SshKit(state.config.run_dir / KITS / "ssh")),
        StackReader(host.runtime),
        StartAnswers(
            state.store,
            addresses,
            forwarder,
            work.agent,
            control.sandbox_starter,
            control.sandbox_control,
            work.dispatcher,
        ),
        WorkspaceGate(
            state.config,
            state.host_id,
            WorkspacePasses(
                state.identities,
                state.sealer,
                rights.catch_up,
                LinkUses(state.store, state.clock, state.cluster),
            ),
            host.runtime,
            work.agent,
            forwarder,
            rights,
        ),
        sign_ins,
        ModelGate(
            control.served_models,
            control.model_usage,
            state.identities,
            sign_ins,
            web_leader,
            web_admission,
        ),
        CallFiles(state.store, downloads, control.job_files, control.calls),
        ContentAccess(state.store, work.dispatcher, TreeSearch(content.images, content.fetcher)),
        AuthParts(
            state.config,
            state.store,
            state.sealer,
            work.dispatcher,
            host.attachments,
            control.host_directories,
            control.job_rights,
            state.lab,
        ),
    )
    return {
        Config: state.config,
        SettingsFollower: state.settings,
        Store: state.store,
        Clock: state.clock,
        HostId: state.host_id,
        Cluster: state.cluster,
        Lab | None: state.lab,
        Lifecycle: state.lifecycle,
        Identities: state.identities,
        ContainerCredentials: work.credentials,
        Sealer: state.sealer,
        Issuer: state.issuer,
        History: state.history,
        ExternalMonitor: content.bucket_monitor,
        CAS: content.cas,
        ImageStore: content.images,
        FileSystem: content.fs,
        ContentReader: content.fs.reader,
        StoreKeeper: daemon.keeper,
        CopyReports: daemon.control.copy_reports,
        VolumeWriter: host.volumes,
        Attachments: host.attachments,
        Runtime: host.runtime,
        Meter: host.meter,
        GPUGuard: host.gpu_guard,
        Allocator: daemon.scheduling.allocator,
        HostMonitor: daemon.scheduling.monitor,
        Launcher: work.launcher,
        ClusterLauncher: work.everywhere,
        Scheduler: work.dispatcher,
        DurableCalls: work.durable,
        JobController: work.jobs,
        Builder: work.builder,
        Agent: work.agent,
        Tunnels: work.tunnels,
        PeopleTLS: state.tls,
        WebClient: daemon.web_client,
        Metrics: daemon.metrics,
        GuestGrants: work.guests,
        Snapshots: work.snapshots,
        **{type(each): each for each in (*own, *control.areas())},
    }


def servers(daemon: Assembly) -> tuple[APIServer, WebServer]:
    """Create the server of the API and that of web endpoints. Neither listens yet."""
    state, work, parts = daemon.state, daemon.work, api_parts(daemon)
    state.cluster.sign_ins = part_of(parts, FailedSignIns)
    state.cluster.offer(part_of(parts, KnownRights).offer)
    app = application(parts)
    endpoints = WebServer(
        state.config,
        state.cluster,
        state.identities,
        work.credentials,
        daemon.web_client,
        part_of(parts, WebAdmission),
        state.tls,
        state.certificates,
        part_of(parts, Forwarder),
        part_of(parts, WorkspaceGate),
        part_of(parts, ModelGate),
        Browsers(state.config, state.tls, app[ADDRESSES]),
        daemon.host.runtime,
    )
    return APIServer(state.config, state.tls, app), endpoints
