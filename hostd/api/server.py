"""The API server: the route table, its middlewares, and the two places where it listens."""

from __future__ import annotations

import grp
import os
from pathlib import Path

from aiohttp import web

from hostd.api import openapi, webui
from hostd.api.auth import owner_rules, proxy_auth, sessions
from hostd.api.auth.admission import FOR_CONTAINERS, NEEDS, OPEN_ACCESS, SIGN_INS, admit, needs
from hostd.api.auth.border import keep_border
from hostd.api.auth.open_access import OpenAccess
from hostd.api.forwarding import HANDLERS_HERE, HANDLERS_OF_STATE, pass_on
from hostd.api.gateway import tunnels
from hostd.api.problems import answer_problems
from hostd.api.route import JSON_BODY_BYTES_MAX, V1, Route, reply
from hostd.api.routes import (
    access,
    apps,
    artifacts,
    backups,
    blobs,
    builds,
    calls,
    cloud,
    cluster,
    containers,
    content,
    deleted_volumes,
    deployments,
    dicts,
    endpoints,
    events,
    functions,
    gpu_names,
    host_details,
    hosts,
    identity,
    image_files,
    images,
    inside,
    job_files,
    jobs,
    json_calls,
    live,
    login,
    logs,
    metrics,
    notifications,
    objects,
    queues,
    results,
    sandbox_files,
    sandbox_network,
    sandbox_start,
    sandboxes,
    schedules,
    secrets,
    shares,
    slurm,
    status,
    stream,
    terminal,
    upgrades,
    usage,
    users,
    volume_usage,
    volumes,
)
from hostd.api.services import SERVICES
from hostd.control.services import Services
from hostd.errors import ConfigError
from hostd.model.slurm import SOCKET as SLURM_SOCKET
from hostd.peer.listener import Listener
from hostd.peer.pace import FailedSignIns

SHUTDOWN_TIMEOUT_S = 2.0
GROUP = "hostd"
"""Members may use the unix socket."""


async def openapi_document(request: web.Request) -> web.Response:
    """GET /api/v1/openapi.json."""
    return reply(openapi.document(ROUTES))


ROUTES: tuple[Route, ...] = (
    Route("GET", V1 + "/openapi.json", openapi_document, "This document"),
    *status.ROUTES,
    *access.ROUTES,
    *hosts.ROUTES,
    *host_details.ROUTES,
    *blobs.ROUTES,
    *cluster.ROUTES,
    *upgrades.ROUTES,
    *backups.ROUTES,
    *cloud.ROUTES,
    *builds.ROUTES,
    *images.ROUTES,
    *content.ROUTES,
    *image_files.ROUTES,
    *apps.ROUTES,
    *deployments.ROUTES,
    *containers.ROUTES,
    *inside.ROUTES,
    *functions.ROUTES,
    *terminal.ROUTES,
    *calls.ROUTES,
    *jobs.ROUTES,
    *job_files.ROUTES,
    *slurm.ROUTES,
    *results.ROUTES,
    *artifacts.ROUTES,
    *json_calls.ROUTES,
    *schedules.ROUTES,
    *logs.ROUTES,
    *objects.ROUTES,
    *dicts.ROUTES,
    *queues.ROUTES,
    *secrets.ROUTES,
    *endpoints.ROUTES,
    *proxy_auth.ROUTES,
    *tunnels.ROUTES,
    *sandbox_start.ROUTES,
    *sandboxes.ROUTES,
    *sandbox_files.ROUTES,
    *sandbox_network.ROUTES,
    *volumes.ROUTES,
    *volume_usage.ROUTES,
    *deleted_volumes.ROUTES,
    *stream.ROUTES,
    *events.ROUTES,
    *metrics.ROUTES,
    *usage.ROUTES,
    *live.ROUTES,
    *login.ROUTES,
    *users.ROUTES,
    *shares.ROUTES,
    *gpu_names.ROUTES,
    *notifications.ROUTES,
    *identity.ROUTES,
)


def application(services: Services) -> web.Application:
    """The aiohttp application of one daemon."""
    app = web.Application(
        middlewares=[
            answer_problems,
            admit,
            pass_on,
            keep_border,
            events.note_changes,
            owner_rules.keep_owners,
        ],
        client_max_size=JSON_BODY_BYTES_MAX,
    )
    app[SERVICES] = services
    app[stream.OPEN_STREAMS] = set()
    app[FOR_CONTAINERS] = {each.handler: each.containers for each in ROUTES if each.containers}
    app[HANDLERS_HERE] = frozenset(
        (webui.show_asset, webui.show_page, *(each.handler for each in ROUTES if each.here))
    )
    app[HANDLERS_OF_STATE] = frozenset(
        each.handler
        for each in (
            *dicts.ROUTES,
            *queues.ROUTES,
            *objects.ROUTES,
            *secrets.ROUTES,
            *cluster.ROUTES,
        )
    )
    app[NEEDS] = needs(ROUTES)
    app[OPEN_ACCESS] = OpenAccess(services)
    app[SIGN_INS] = FailedSignIns(services.clock, lambda e: services.history.record_event(e))
    owner_rules.install(app, ROUTES)
    app[sessions.SESSIONS] = sessions.Sessions(services.token)
    app[status.ADDRESSES] = []
    app[events.SUMMARIES] = events.summaries(ROUTES)
    app[events.OPENINGS] = events.openings(ROUTES)
    app.on_response_prepare.append(events.note_opening)
    app[live.OPEN_WATCHES] = set()
    app[image_files.TOTALS] = image_files.ImageTotals()
    app.on_shutdown.append(live.end_watches)
    app.on_shutdown.append(stream.close_streams)
    app.on_shutdown.append(queues.end_waits)
    for route in ROUTES:
        app.router.add_route(route.method, route.path, route.handler)
    # What follows is no API: the web UI, which takes every path that is left.
    app.router.add_get("/ui/{version}/{path:.+}", webui.show_asset)
    app.router.add_get("/{path:.*}", webui.show_page)
    return app


class APIServer:
    """Listens on the unix socket and, when configured, on TCP."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._app = application(services)
        self._listener: Listener | None = None
        services.cluster.sign_ins = self._app[SIGN_INS]
        self._runner = web.AppRunner(
            self._app,
            handler_cancellation=True,
            access_log=None,
            shutdown_timeout=SHUTDOWN_TIMEOUT_S,
        )

    async def start(self) -> None:
        """Listen.

        Raises:
            ConfigError: the port is taken, or the site's certificate cannot be used.
        """
        config = self._services.config
        await self._runner.setup()
        config.socket.unlink(missing_ok=True)
        await web.UnixSite(self._runner, str(config.socket)).start()
        _admit_group(config.socket)
        await self._listen_for_all(config.container_socket)
        await self._listen_for_all(config.run_dir / SLURM_SOCKET)
        if not config.api.listen:
            return
        assert self._runner.server is not None
        try:
            context = await self._services.tls.context(config.api.listen)
            self._listener = Listener(self._runner.server, context)
            await self._listener.start(config.api.listen)
        except OSError as error:
            raise ConfigError(
                f"api.listen {config.api.listen} cannot be used: {error.strerror}",
                hint="another program has this port: choose another with --api-listen",
            ) from error
        # The port that the system chose, when the configuration left it open with 0.
        self._app[status.ADDRESSES].extend(
            f"{host}:{port}" for host, port in self._listener.addresses if ":" not in host
        )

    async def _listen_for_all(self, path: Path) -> None:
        path.parent.mkdir(mode=0o755, exist_ok=True)
        path.parent.chmod(0o755)  # whatever the umask: user code need not run as root
        path.unlink(missing_ok=True)
        await web.UnixSite(self._runner, str(path)).start()
        path.chmod(0o666)

    async def close(self) -> None:
        """Stop listening and end every request."""
        if self._listener is not None:
            await self._listener.close()
        await self._runner.cleanup()
        self._services.config.socket.unlink(missing_ok=True)
        self._services.config.container_socket.unlink(missing_ok=True)
        (self._services.config.run_dir / SLURM_SOCKET).unlink(missing_ok=True)


def _admit_group(path: Path) -> None:
    try:
        group = grp.getgrnam(GROUP).gr_gid
    except KeyError:
        path.chmod(0o600)
        return
    os.chown(path, -1, group)
    path.chmod(0o660)
