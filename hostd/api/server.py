"""The API server: its routes, its middlewares, and the two places where it listens."""

from __future__ import annotations

import grp
import importlib
import os
import pkgutil
from pathlib import Path

from aiohttp import web

from hostd import __version__
from hostd.api import manual_pages, openapi, routes, webui, workspace_sync
from hostd.api.answering import pass_on
from hostd.api.auth import owner_rules, sessions
from hostd.api.auth.admission import OPEN_ACCESS, RENEWALS, SIGN_INS, add_warning, admit
from hostd.api.auth.border import keep_border
from hostd.api.auth.link_uses import LINK_USES, LinkUses
from hostd.api.auth.open_access import OpenAccess
from hostd.api.auth.openid import OPENID, OpenID
from hostd.api.auth.parts import AUTH_PARTS, AuthParts
from hostd.api.binding import Parts, bind, part_of
from hostd.api.bodies.checks import check_body
from hostd.api.bodies.upload_admission import admit_upload
from hostd.api.client_release import refuse_newer_client
from hostd.api.heartbeats import send_heartbeats
from hostd.api.kept_answers import KEPT_ANSWERS, KeptAnswers, answer_once
from hostd.api.links.epoch import state_epoch
from hostd.api.links.table import LINKS, Links
from hostd.api.problems import answer_problems
from hostd.api.route import BODY_CHECK, DECLARED, ENDPOINTS, Endpoint, Handler, Route, reply, route
from hostd.api.routes import events, image_files, live, queues, status, stream
from hostd.api.shared_views import VIEWS
from hostd.api.transfer_reports import report_transfer
from hostd.config import Config
from hostd.control.access.identities import Identities
from hostd.control.access.renewal import Renewals
from hostd.errors import ConfigError
from hostd.model.slurm import SOCKET as SLURM_SOCKET
from hostd.peer import Cluster
from hostd.peer.listener import Listener
from hostd.peer.pace import FailedSignIns
from hostd.peer.people import PeopleTLS
from hostd.proxy import BEGUN
from hostd.shared.limits import JSON_BODY_BYTES_MAX

SHUTDOWN_TIMEOUT_S = 2.0
GROUP = "hostd"
"""Members may use the unix socket."""


@route("GET /openapi.json", public=True)
async def openapi_document() -> web.Response:
    """The OpenAPI document of the public routes."""
    return reply(openapi.document(PUBLIC_ROUTES))


def _all_routes() -> tuple[Route, ...]:
    """Import every module of handlers, and return the routes that they declare."""
    names = [f"routes.{each.name}" for each in pkgutil.iter_modules(routes.__path__)]
    names += ["auth.proxy_auth", "gateway.tunnels", "gateway.web_relay"]
    for name in names:
        importlib.import_module(f"hostd.api.{name}")
    return tuple(sorted(DECLARED, key=lambda each: each.handler.__module__))


ROUTES = _all_routes()
PUBLIC_ROUTES = tuple(each for each in ROUTES if each.public)


async def _state_version(request: web.Request, response: web.StreamResponse) -> None:
    """State this daemon's version, unless another host has made the answer and stated it."""
    if not request.get(BEGUN):
        response.headers["Hostd-Version"] = __version__


def application(parts: Parts) -> web.Application:
    """Build the aiohttp application of one daemon, from the parts that its functions name."""
    middlewares: list[Handler] = [
        refuse_newer_client,
        admit,
        send_heartbeats,
        report_transfer,
        workspace_sync.commit_first,
        pass_on,
        keep_border,
        answer_once,
        events.note_changes,
        owner_rules.keep_owners,
        admit_upload,
    ]
    app = web.Application(
        middlewares=[answer_problems, *(web.middleware(bind(each, parts)) for each in middlewares)],
        client_max_size=JSON_BODY_BYTES_MAX,
    )
    app[ENDPOINTS] = {(each.method, each.path): Endpoint(each, parts) for each in ROUTES}
    app[BODY_CHECK] = bind(check_body, parts)
    app[AUTH_PARTS] = part_of(parts, AuthParts)
    identities = part_of(parts, Identities)
    app[OPEN_ACCESS] = OpenAccess(identities)
    app[RENEWALS] = Renewals(identities)
    app[OPENID] = OpenID(identities.sealer, identities.clock)
    app.on_response_prepare.append(add_warning)
    app.on_response_prepare.append(_state_version)
    app.on_response_prepare.append(bind(state_epoch, parts))
    app.on_response_prepare.append(bind(workspace_sync.refresh_before_answer, parts))
    app[SIGN_INS] = part_of(parts, FailedSignIns)
    app[sessions.SESSIONS] = sessions.Sessions(identities.host_token)
    app[LINK_USES] = LinkUses(identities.store, identities.clock, part_of(parts, Cluster))
    app[stream.OPEN_STREAMS] = set()
    app[stream.APP_OWNERS] = {}
    app[LINKS] = Links()
    app.on_cleanup.append(app[LINKS].close)
    app[status.ADDRESSES] = []
    app.on_response_prepare.append(bind(events.note_opening, parts))
    app[live.OPEN_WATCHES] = set()
    app[VIEWS] = {}
    app[KEPT_ANSWERS] = KeptAnswers()
    app[image_files.TOTALS] = image_files.ImageTotals()
    app.on_shutdown.append(live.end_watches)
    app.on_shutdown.append(stream.close_streams)
    app.on_shutdown.append(bind(queues.end_waits, parts))
    for (method, path), endpoint in app[ENDPOINTS].items():
        app.router.add_route(method, path, endpoint.handle)
    # What follows is no API: the web UI, which takes every path that is left.
    app.router.add_get("/ui/{version}/{path:.+}", webui.show_asset)
    app.router.add_get("/manual{page:(/.*)?}", manual_pages.show_manual)
    app.router.add_get("/{path:.*}", webui.show_page)
    return app


class APIServer:
    """Listens on the unix socket and, when configured, on TCP."""

    def __init__(self, config: Config, tls: PeopleTLS, app: web.Application) -> None:
        self._config = config
        self._tls = tls
        self._app = app
        self._listener: Listener | None = None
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
        config = self._config
        await self._runner.setup()
        config.socket.unlink(missing_ok=True)
        await web.UnixSite(self._runner, str(config.socket)).start()
        _admit_group(config.socket)
        await self._listen_for_all(config.container_socket)
        await self._listen_for_all(config.run_dir / SLURM_SOCKET)
        if not config.api.listen:
            return
        assert self._runner.server is not None
        context = await self._tls.context(config.api.listen)
        try:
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
        self._config.socket.unlink(missing_ok=True)
        self._config.container_socket.unlink(missing_ok=True)
        (self._config.run_dir / SLURM_SOCKET).unlink(missing_ok=True)


def _admit_group(path: Path) -> None:
    try:
        group = grp.getgrnam(GROUP).gr_gid
    except KeyError:
        path.chmod(0o600)
        return
    os.chown(path, -1, group)
    path.chmod(0o660)
