"""Routes for secrets. Values come in and never go out again."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import request_id_of
from hostd.api.auth.border import check_environment, no_code, own_object, unguarded
from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control import secrets
from hostd.control.secrets import checked
from hostd.model import SealedSecret, SecretInfo, SecretPut, SecretSeal
from hostd.store import SecretRow
from hostd.store.objects import missing


def _info(row: SecretRow) -> SecretInfo:
    return SecretInfo(
        id=row.id,
        name=row.name,
        environment=row.environment,
        keys=list(row.keys),
        created_at_us=row.created_at_us,
        changed_at_us=row.changed_at_us,
    )


async def put_secret(request: web.Request) -> web.Response:
    """PUT /api/v1/secrets."""
    services, request_id = services_of(request), await request_id_of(request)
    wanted = await body_of(request, SecretPut)
    row = await services.store.secrets.find(await secrets.put(services, request_id, wanted))
    if row is None:
        raise missing("secret", wanted.name, wanted.environment)
    return reply(_info(row))


async def seal_secret(request: web.Request) -> web.Response:
    """POST /api/v1/secrets/seal."""
    wanted = await body_of(request, SecretSeal)
    return reply(SealedSecret(sealed=services_of(request).sealer.seal_text(checked(wanted.env))))


async def list_secrets(request: web.Request) -> web.Response:
    """GET /api/v1/secrets."""
    environment = check_environment(request, request.query.get("environment"))
    rows = await services_of(request).store.secrets.all(environment)
    return reply_list([_info(row) for row in rows])


async def show_secret(request: web.Request) -> web.Response:
    """GET /api/v1/secrets/{id}."""
    row = await services_of(request).store.secrets.find(request.match_info["id"])
    if row is None:
        raise missing("secret", request.match_info["id"])
    return reply(_info(row))


ROUTES = (
    Route(
        "PUT",
        V1 + "/secrets",
        put_secret,
        "Make a secret or change its variables",
        request=SecretPut,
        reply=SecretInfo,
        containers=no_code,
    ),
    Route(
        "POST",
        V1 + "/secrets/seal",
        seal_secret,
        "Encrypt variables for a function, without a name",
        request=SecretSeal,
        reply=SealedSecret,
        containers=unguarded,
    ),
    Route(
        "GET",
        V1 + "/secrets",
        list_secrets,
        "List secrets and the names of their variables",
        reply=SecretInfo,
        many=True,
        query=(("environment", "only of this environment"),),
        containers=unguarded,
    ),
    Route(
        "GET",
        V1 + "/secrets/{id}",
        show_secret,
        "Show a secret without its values",
        reply=SecretInfo,
        containers=own_object,
    ),
)
