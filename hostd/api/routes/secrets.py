"""Routes for secrets. Values come in and never go out again."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import RequestId, owner_of
from hostd.api.auth.border import check_environment, no_code, own_object, unguarded
from hostd.api.auth.names import note_owner, warn_of_shared_namesake
from hostd.api.auth.ownership import access_to, may_use
from hostd.api.route import reply, route
from hostd.control.access import things
from hostd.control.access.sharing import Sharing
from hostd.control.apps.deployments import Deployments
from hostd.control.objects.objects import object_info, required
from hostd.control.objects.secrets import Secrets, checked
from hostd.model import SealedSecret, SecretInfo, SecretPut, SecretSeal
from hostd.model.sharing import LAB, SharingChange
from hostd.store import ObjectRow, Sealer, SecretRow, Store
from hostd.store.access import rule
from hostd.store.objects import missing


def _info(store: Store, request: web.Request, row: SecretRow, named: ObjectRow) -> SecretInfo:
    shown = object_info(store, named)
    return SecretInfo(
        id=row.id,
        name=row.name,
        environment=row.environment,
        keys=list(row.keys),
        created_at_us=row.created_at_us,
        changed_at_us=row.changed_at_us,
        owner=named.owner_name,
        is_private=shown.is_private,
        shared_with=shown.shared_with,
        access=access_to(request, things.of_object(named)),
    )


async def _show(store: Store, request: web.Request, secret_id: str) -> web.Response:
    row, named = await store.secrets.find(secret_id), await store.objects.find(secret_id)
    if row is None or named is None:
        raise missing("secret", secret_id)
    return reply(_info(store, request, row, named))


@route(
    "PUT /secrets",
    public=False,
    reply=SecretInfo,
    containers=no_code,
    state_only=True,
    rule=owner_rules.secret_changer,
    claims_name=True,
    event="saved secret {}",
)
async def put_secret(
    store: Store,
    sharing: Sharing,
    secret_store: Secrets,
    deployments: Deployments,
    request: web.Request,
    request_id: RequestId,
    wanted: SecretPut,
) -> web.Response:
    """Make a secret or change its variables."""
    secret_id = await secret_store.put(request_id, wanted, owner_of(request))
    row = await required(store, secret_id)
    note_owner(request, "secret", wanted.name, name=row.name, owner=row.owner_name)
    if wanted.mode == "new":
        await warn_of_shared_namesake(store, request, row)
    secret = things.of_object(row)
    if wanted.is_shared and not rule.allows(store, secret, LAB, "read"):
        await sharing.change(secret, SharingChange(access="read"), owner_of(request))
    await deployments.roll_out_secrets()
    return await _show(store, request, secret_id)


@route(
    "POST /secrets/seal",
    public=False,
    containers=unguarded,
    state_only=True,
    event="encrypted variables for a function",
)
async def seal_secret(sealer: Sealer, wanted: SecretSeal) -> SealedSecret:
    """Encrypt variables for a function, without a name."""
    return SealedSecret(sealed=sealer.seal_text(checked(wanted.env)))


@route(
    "GET /secrets",
    public=False,
    query=(("environment", "only of this environment"),),
    containers=unguarded,
    state_only=True,
)
async def list_secrets(store: Store, request: web.Request) -> list[SecretInfo]:
    """List the secrets that the caller may use, and the names of their variables."""
    environment = check_environment(request, request.query.get("environment"))
    rows = await store.secrets.all(environment)
    named = {row.id: row for row in await store.objects.all("secret", environment)}
    usable = [row for row in rows if row.id in named and may_use(request, named[row.id])]
    return [_info(store, request, row, named[row.id]) for row in usable]


@route(
    "GET /secrets/{id}",
    public=False,
    reply=SecretInfo,
    containers=own_object,
    state_only=True,
    rule=owner_rules.object_user,
)
async def show_secret(store: Store, request: web.Request, secret_id: str) -> web.Response:
    """Show a secret without its values."""
    return await _show(store, request, secret_id)
