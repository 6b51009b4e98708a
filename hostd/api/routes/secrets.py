"""Routes for secrets. Values come in and never go out again."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import owner_of, request_id_of
from hostd.api.auth.border import check_environment, no_code, own_object, unguarded
from hostd.api.auth.ownership import may_use
from hostd.api.route import V1, Route, body_of, reply, reply_list
from hostd.api.services import services_of
from hostd.control.objects import objects, secrets
from hostd.control.objects.secrets import checked
from hostd.model import SealedSecret, SecretInfo, SecretPut, SecretSeal
from hostd.model.objects import ObjectSharing
from hostd.store import ObjectRow, SecretRow
from hostd.store.objects import missing


def _info(request: web.Request, row: SecretRow, named: ObjectRow) -> SecretInfo:
    return SecretInfo(
        id=row.id,
        name=row.name,
        environment=row.environment,
        keys=list(row.keys) if may_use(request, named) else [],
        created_at_us=row.created_at_us,
        changed_at_us=row.changed_at_us,
        owner=named.owner_name,
        is_private=named.is_private,
    )


async def _show(request: web.Request, secret_id: str) -> web.Response:
    store = services_of(request).store
    row, named = await store.secrets.find(secret_id), await store.objects.find(secret_id)
    if row is None or named is None:
        raise missing("secret", secret_id)
    return reply(_info(request, row, named))


async def put_secret(request: web.Request) -> web.Response:
    """PUT /api/v1/secrets."""
    services, request_id = services_of(request), await request_id_of(request)
    wanted = await body_of(request, SecretPut)
    secret_id = await secrets.put(services, request_id, wanted, owner_of(request))
    if wanted.is_shared and (await objects.required(services, secret_id)).is_private:
        await objects.share(services, secret_id, ObjectSharing(is_private=False), owner="")
    return await _show(request, secret_id)


async def seal_secret(request: web.Request) -> web.Response:
    """POST /api/v1/secrets/seal."""
    wanted = await body_of(request, SecretSeal)
    return reply(SealedSecret(sealed=services_of(request).sealer.seal_text(checked(wanted.env))))


async def list_secrets(request: web.Request) -> web.Response:
    """GET /api/v1/secrets."""
    environment = check_environment(request, request.query.get("environment"))
    store = services_of(request).store
    rows = await store.secrets.all(environment)
    named = {row.id: row for row in await store.objects.all("secret", environment)}
    return reply_list([_info(request, row, named[row.id]) for row in rows if row.id in named])


async def show_secret(request: web.Request) -> web.Response:
    """GET /api/v1/secrets/{id}."""
    return await _show(request, request.match_info["id"])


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
