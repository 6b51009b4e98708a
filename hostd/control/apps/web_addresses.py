"""Decides the address of each web endpoint of a new version, and whether it is public.

Both are written into the version's specs, so that a restart or a new leader decides nothing again.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator

from msgspec import UNSET
from msgspec.structs import replace

from hostd.errors import AlreadyExistsError, NotFoundError
from hostd.functions import Scheduler
from hostd.functions.endpoints import label_of
from hostd.ids import AppId
from hostd.model import AppRequest, DoctorCheck, FunctionSpec, WebSpec
from hostd.store import Store
from hostd.store.apps import AppRow

Names = tuple[str, ...]
"""The name of a function, or the names of a class and its method."""


def webs_of(specs: Iterable[FunctionSpec]) -> Iterator[tuple[Names, WebSpec]]:
    """Yield the web endpoints of some functions."""
    for spec in specs:
        if spec.web is not None:
            yield (spec.name,), spec.web
        for method in spec.methods:
            if method.web is not None:
                yield (spec.name, method.name), method.web


def with_webs(spec: FunctionSpec, change: Callable[[Names, WebSpec], WebSpec]) -> FunctionSpec:
    """Return a function with each of its web endpoints changed."""
    methods = [
        each if each.web is None else replace(each, web=change((spec.name, each.name), each.web))
        for each in spec.methods
    ]
    return replace(spec, web=spec.web and change((spec.name,), spec.web), methods=methods)


def address_of(app: AppRequest | AppRow, names: Names, web: WebSpec, *, is_deployed: bool) -> str:
    """Return the label at which an endpoint answers."""
    if web.address is not UNSET:
        return web.address
    return _label(app, names, web, "" if is_deployed else "dev")


def _label(app: AppRequest | AppRow, names: Names, web: WebSpec, *suffixes: str) -> str:
    own = web.label or label_of(app.name, *names)
    return label_of(own, *suffixes, environment=app.environment)


async def with_endpoints_decided[R: AppRequest](
    store: Store, dispatcher: Scheduler, app_id: AppId, app: R, *, owner: str, is_deployed: bool
) -> R:
    """Return an app whose endpoints have free addresses, and are private unless they say otherwise.

    A deployment must hold ``Deployments.deploying`` until its version is stored.

    Raises:
        AlreadyExistsError: a deployed app names a label that another endpoint has.
    """
    webs = dict(webs_of(app.functions))
    if not webs:
        return app
    holders = await _holders(store, dispatcher, app_id, spare="" if is_deployed else owner)
    addresses = await _kept_addresses(store, app_id, webs) if is_deployed else {}
    holders |= dict.fromkeys(addresses.values(), "another function of this app")
    # A label that the author has chosen goes before a generated one.
    for names in sorted(webs.keys() - addresses.keys(), key=lambda n: (not webs[n].label, n)):
        wanted = _candidates(app, names, webs[names], owner, is_deployed=is_deployed)
        if is_deployed and webs[names].label:
            if (address := next(wanted)) in holders:
                raise AlreadyExistsError(
                    f"web endpoint {address} belongs to {holders[address]}",
                    hint="choose another label, or leave label= out",
                )
        else:
            address = next(each for each in wanted if each not in holders)
        addresses[names] = address
        holders[address] = "another function of this app"

    def decide(names: Names, web: WebSpec) -> WebSpec:
        return replace(web, address=addresses[names], requires_proxy_auth=web.is_public is not True)

    return replace(app, functions=[with_webs(spec, decide) for spec in app.functions])


def _candidates(
    app: AppRequest, names: Names, web: WebSpec, owner: str, *, is_deployed: bool
) -> Iterator[str]:
    """Yield labels for an endpoint without end, the best one first."""
    last = "" if is_deployed else "dev"
    # A person's undeployed app always has their name, so it does not matter who starts first.
    if is_deployed or owner in ("", "root"):
        yield _label(app, names, web, last)
    yield _label(app, names, web, owner, last)
    for number in itertools.count(2):
        yield _label(app, names, web, owner, str(number), last)


async def _holders(
    store: Store, dispatcher: Scheduler, app_id: AppId, *, spare: str
) -> dict[str, str]:
    """Return the labels of other apps, each with a description of its app.

    The undeployed apps of the person ``spare`` do not count, because their newest run answers.
    """
    deployed = {row.id: row for row in await store.apps.live() if row.state == "deployed"}
    holders = {}
    for row in deployed.values():
        if row.id != app_id and not dispatcher.has_app(row.id):  # It may be brought back later.
            for names, web in (await _stored_webs(store, row)).items():
                label = address_of(row, names, web, is_deployed=True)
                holders[label] = _described(row.name, row.owner)
    for endpoint in dispatcher.endpoints.all():
        pool = endpoint.pool
        is_spared = spare == pool.owner and pool.function.app_id not in deployed
        if pool.function.app_id != app_id and not is_spared:
            holders[endpoint.label] = _described(pool.app_name, pool.owner)
    return holders


def _described(app_name: str, owner: str) -> str:
    return f"{owner}'s app {app_name}" if owner else f"app {app_name}"


async def _kept_addresses(
    store: Store, app_id: AppId, webs: dict[Names, WebSpec]
) -> dict[Names, str]:
    """Return the addresses of the running version's endpoints that ask for the same label again."""
    if (row := await store.apps.get(app_id)) is None:
        return {}
    return {
        names: address_of(row, names, web, is_deployed=True)
        for names, web in (await _stored_webs(store, row)).items()
        if names in webs and webs[names].label == web.label
    }


async def _stored_webs(store: Store, row: AppRow) -> dict[Names, WebSpec]:
    try:
        return dict(webs_of((await store.apps.definition(row.id, row.version)).functions))
    except NotFoundError:  # The app was removed after its row had been read.
        return {}


async def open_endpoint_findings(store: Store) -> list[DoctorCheck]:
    """List for ``doctor`` the stored apps' endpoints that do not ask who their visitor is."""
    chosen: list[str] = []
    unchosen: list[str] = []
    for row in await store.apps.live():
        for names, web in (await _stored_webs(store, row)).items():
            if not web.requires_proxy_auth:
                label = address_of(row, names, web, is_deployed=row.state == "deployed")
                found = chosen if web.is_public is True else unchosen
                found.append(f"{label} ({_described(row.name, row.owner)})")
    checks = []
    if unchosen:
        checks.append(
            DoctorCheck(
                id="open-endpoints",
                status="warn",
                found=f"open to everybody until their next deploy: {', '.join(sorted(unchosen))}",
                why="whoever reaches the web port can use them, and their code does not say so",
                fix="deploy each app again; requires_proxy_auth=False keeps an endpoint public",
            )
        )
    if chosen:
        text = f"open to everybody, as their code says: {', '.join(sorted(chosen))}"
        checks.append(DoctorCheck(id="public-endpoints", status="info", found=text))
    return checks
