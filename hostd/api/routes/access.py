"""Routes that give other machines the client, and tell them where the cluster is, whom to trust."""

from __future__ import annotations

import asyncio

from aiohttp import web

from hostd.api.auth.admission import identity_of, is_on_own_socket
from hostd.api.route import route
from hostd.api.routes.events import note_about, note_name
from hostd.api.routes.status import ADDRESSES
from hostd.config import Config
from hostd.control.access.identities import Identities
from hostd.control.access.users import Users
from hostd.errors import ConflictError, NotFoundError, PermissionDeniedError
from hostd.model import ClientAccess, ClientCommand, TokenRequest
from hostd.peer import Cluster, installer
from hostd.peer.people import PeopleTLS, is_beyond_loopback

OPEN_THE_API = 'set api.listen = "0.0.0.0:7900" and restart hostd'


@route(
    "GET /ca.crt",
    public=True,
    prefix="",
    media="application/x-pem-file",
    without_token=True,
    here=True,
)
async def show_ca(tls: PeopleTLS) -> web.Response:
    """Certificate of the CA that signs for the hosts."""
    if not tls.ca_certificate:
        raise NotFoundError("this host has the certificate of its site, or none")
    return web.Response(text=tls.ca_certificate, content_type="application/x-pem-file")


@route("POST /access", public=False, here=True, role="admin", event="got {}")
async def give_access(
    config: Config,
    cluster: Cluster,
    identities: Identities,
    tls: PeopleTLS,
    users: Users,
    request: web.Request,
) -> ClientAccess:
    """What clients on other machines need, the token included."""
    host, _, port = config.api.listen.rpartition(":")
    if not is_beyond_loopback(config.api.listen):
        raise ConflictError(
            f"other machines cannot reach this host's API: api.listen is {host or 'empty'}",
            hint=OPEN_THE_API,
        )
    if not tls.is_of_site:
        await cluster.found()  # At the first start, the Unix socket answers before the CA exists.
    urls = _urls_of_hosts(cluster, tls, port)
    token = await _token_for(identities, users, request)
    return ClientAccess(urls=urls, ca=tls.ca_fingerprint, token=token)


async def _token_for(identities: Identities, users: Users, request: web.Request) -> str:
    """The cluster's token, which never ends, only for those whose own access never does."""
    who = identity_of(request)
    if who.user_id:
        wanted = TokenRequest(name="host access", valid_s=None)
        made = await users.create_token(who, wanted)
        note_name(request, f"the new token {made.id} for access to the hosts")
        note_about(request, made.id)
        return made.token
    if who.ends_at_us:
        raise PermissionDeniedError(
            "a browser's session does not get the cluster's token",
            hint="run hostctl host access on a host",
        )
    note_name(request, "the cluster's token")
    return identities.host_token


def _urls_of_hosts(cluster: Cluster, tls: PeopleTLS, port: str) -> list[str]:
    is_of_site = tls.is_of_site
    hellos = cluster.peers.hellos() if cluster.peers is not None else ()
    told = {cluster.host_id: cluster.name_for_people} | {key: e.for_people for key, e in hellos}
    names = [
        told.get(row.id) or (row.name if is_of_site else row.address.rpartition(":")[0])
        for row in cluster.hosts.values()
    ]
    return [f"https://{name}:{port}" for name in names if name]


def _own_url(tls: PeopleTLS, request: web.Request) -> str:
    """Where a laptop finds this host: where the request found it, if others can go that way.

    They cannot use the socket, or the name on the loopback that ``hostctl open`` forwards.
    """
    if not request.app[ADDRESSES]:
        raise ConflictError("this host listens on its socket only", hint=OPEN_THE_API)
    if not is_on_own_socket(request) and not (request.url.host or "").endswith(".localhost"):
        return f"{request.scheme}://{request.host}"
    return tls.url_at(request.app[ADDRESSES][0])


def _curl_pin(config: Config, tls: PeopleTLS) -> str:
    return tls.curl_pin if is_beyond_loopback(config.api.listen) else ""


@route("GET /client", public=False, here=True)
async def show_client_command(
    config: Config, tls: PeopleTLS, request: web.Request
) -> ClientCommand:
    """The line that installs the client on a laptop."""
    url, pin = _own_url(tls, request), _curl_pin(config, tls)
    is_open = is_beyond_loopback(config.api.listen)
    limit = f"other machines reach this host only through an SSH tunnel: {OPEN_THE_API}"
    return ClientCommand(
        command=installer.client_command(url, pin),
        windows_command=installer.windows_client_command(url, pin),
        hint="" if is_open else limit,
    )


@route(
    "GET /client.sh",
    public=True,
    prefix="",
    media="text/x-shellscript",
    without_token=True,
    here=True,
)
async def show_client_script(
    config: Config, cluster: Cluster, tls: PeopleTLS, request: web.Request
) -> web.Response:
    """Script that installs hostctl and the SDK on a laptop, and logs in."""
    urls, ca = _login_at(config, cluster, tls, request)
    script = installer.client_script(url=urls[0], curl_pin=_curl_pin(config, tls), urls=urls, ca=ca)
    return web.Response(text=script, content_type="text/x-shellscript")


@route(
    "GET /client.py", public=True, prefix="", media="text/x-python", without_token=True, here=True
)
async def show_windows_client_script(
    config: Config, cluster: Cluster, tls: PeopleTLS, request: web.Request
) -> web.Response:
    """Script that installs hostctl and the SDK on Windows, and logs in."""
    urls, ca = _login_at(config, cluster, tls, request)
    script = await asyncio.to_thread(installer.windows_client_script, url=urls[0], urls=urls, ca=ca)
    return web.Response(text=script, content_type="text/x-python")


def _login_at(
    config: Config, cluster: Cluster, tls: PeopleTLS, request: web.Request
) -> tuple[list[str], str]:
    """Return the addresses at which a laptop logs in, this host's first, and the CA to trust."""
    urls, ca = [_own_url(tls, request)], ""
    if is_beyond_loopback(config.api.listen):
        ca = tls.ca_fingerprint
        urls += _urls_of_hosts(cluster, tls, request.app[ADDRESSES][0].rpartition(":")[2])
    return list(dict.fromkeys(urls)), ca


@route(
    "GET /hostd.whl",
    public=False,
    prefix="",
    media="application/octet-stream",
    without_token=True,
    here=True,
)
async def send_wheel() -> web.Response:
    """This host's version of hostd as a wheel."""
    name = f'attachment; filename="{installer.wheel_name()}"'
    wheel = await asyncio.to_thread(installer.wheel)
    return web.Response(body=wheel, headers={"Content-Disposition": name})
