"""Apps that outlive their client: deployed ones with versions, and detached ones.

The store says what shall run; this module makes it so. An app is resolved (images, files) and
tested (``proving``) before the store hears of it, and the dispatcher runs it afterwards.
When a daemon starts, or takes the lead, it brings every live app back.
One publication happens at a time.
"""

from __future__ import annotations

import asyncio
import dataclasses
import hashlib
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import batched
from typing import Literal
from weakref import WeakValueDictionary

import msgspec

from hostd.clock import Clock, scaled
from hostd.control.apps.app_names import find_deployed
from hostd.control.apps.apps import Apps
from hostd.control.apps.custom_domains import CustomDomains
from hostd.control.apps.model_weights import NAME as MODEL_NAME
from hostd.control.apps.model_weights import bind_weights, with_weights
from hostd.control.apps.proving import (
    POLL_S,
    ROLLBACK,
    Waits,
    is_unattended,
    to_prove,
    wait_for_proofs,
)
from hostd.control.apps.registration import Registration
from hostd.control.apps.web_addresses import with_endpoints_decided
from hostd.control.notify.webhook import check_keys
from hostd.control.objects.repeats import repeatable
from hostd.control.objects.values import Uploads
from hostd.errors import ConflictError, Error, NotFoundError
from hostd.functions import Scheduler, rollouts
from hostd.functions.dispatch import Pool
from hostd.functions.schedules import Schedules
from hostd.ids import AppId, FunctionId, ImageId, new_id
from hostd.log import get_logger
from hostd.model import (
    AppRequest,
    AppVersion,
    Deployment,
    DeployRequest,
    EnvironmentInfo,
    FunctionDefinition,
    FunctionSpec,
    RollbackRequest,
    SourceFile,
)
from hostd.runtime.attachments import Attachments
from hostd.runtime.volumes.live.requests import LiveRequests
from hostd.store import Store
from hostd.store.apps import (
    AppRow,
    CreateEnvironment,
    Definition,
    DeleteEnvironment,
    PublishApp,
    Published,
    StopApp,
)

log = get_logger(__name__)
RETRY_S = scaled(10.0)
"""For apps that could not be brought back: an image that is fetched later, a full disk."""
RESTORED_AT_ONCE = 16
TEND_S = scaled(1.0)
PINNED_IDLE_US = 600 * 1_000_000
"""How long an earlier version stays that nobody asks for any more (see ``pinned``)."""
CALLS_ARE_DONE = "its calls are done"
"""Why a detached app has ended by itself."""
DETACHED_IDLE_S = scaled(3.0)
"""A detached app without open calls and without anybody who watches it ends after this time."""
SECRET_ROLLOUT_WAIT_S = scaled(20.0)


@dataclass(frozen=True)
class _Draft:
    """A version that is resolved and checked, but not published."""

    command: PublishApp
    definitions: list[FunctionDefinition]
    current: AppRow | None
    """The app to which it adds a version."""


@dataclass(frozen=True)
class Deployments:
    """Publishes apps, and keeps the dispatcher running the versions that the state names."""

    store: Store
    clock: Clock
    attachments: Attachments
    dispatcher: Scheduler
    schedules: Schedules
    uploads: Uploads
    registration: Registration
    apps: Apps
    custom_domains: CustomDomains
    live: LiveRequests
    deploying: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held while an app is published, brought back or stopped."""
    running_versions: dict[str, int] = field(default_factory=dict)
    """The version of each deployed or detached app that the dispatcher runs."""
    pinned: dict[str, int] = field(default_factory=dict)
    """Apps that run an earlier version, and when somebody asked for them last (monotonic)."""

    turns: WeakValueDictionary[tuple[str, str, str], asyncio.Lock] = field(
        default_factory=WeakValueDictionary
    )
    """One lock for each app that is being deployed, which is also held while it is tested."""
    secrets_read: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def deploy(
        self, request_id: str, request: DeployRequest, owner: str, shared_as: str = ""
    ) -> Deployment:
        """Test and publish an app with its tags; errors as ``publish``."""
        if request.kind == "detached":
            request_id = ""  # The app of a lost answer has no calls, and may have ended by now.
        waits = Waits.of(request.wait_s)
        published = await self.publish(request_id, request, owner, shared_as, waits)
        await self.apps.tag(published.app_id, request.tags)
        return await self._deployed(published)

    async def roll_back(
        self, request_id: str, ref: str, wanted: RollbackRequest, owner: str
    ) -> Deployment:
        """Publish the definition of an earlier version as the newest one."""
        return await self._deployed(await self._publish_earlier(request_id, ref, wanted, owner))

    @repeatable
    async def _publish_earlier(
        self, request_id: str, ref: str, wanted: RollbackRequest, owner: str
    ) -> Published:
        row = await self._row_of(ref)
        known = [each.version for each in await self.store.apps.versions(row.id)]
        older = [version for version in known if version < row.version]
        if wanted.version is None and not older:
            raise ConflictError(f"app {row.name} has no version before {row.version}")
        version = wanted.version if wanted.version is not None else max(older)
        definition = await self.store.apps.definition(row.id, version)
        request = DeployRequest(
            name=row.name,
            environment=row.environment,
            functions=definition.specs(),
            tag=f"as version {version}",
            strategy=wanted.strategy,
        )
        if self.store.policy.ownership and row.owner:
            return await self.publish(request_id, request, row.owner, row.id, ROLLBACK)
        return await self.publish(request_id, request, owner, "", ROLLBACK)

    async def _deployed(self, published: Published) -> Deployment:
        row = await self.store.apps.get(published.app_id)
        assert row is not None
        await self._restore(row)  # An earlier attempt may have ended right after its write.
        found = await self.deployment_of(row, is_changed=published.is_changed)
        return msgspec.structs.replace(
            found, only_imported=list(published.only_imported), untested=list(published.untested)
        )

    @repeatable
    async def publish(
        self,
        request_id: str,
        request: DeployRequest,
        owner: str,
        shared_as: str = "",
        waits: Waits | None = None,
    ) -> Published:
        """Make a version of an app and run it; nothing happens when it runs already.

        Args:
            shared_as: the app whose sharing a new app gets. With it, the name means the owner's app
                alone, and none that is shared with them.
            waits: the limits for the test start of its schedules and endpoints; None makes none.

        Raises:
            NotFoundError: the environment, an image or a file is not there.
            NoCapacityError: a function asks for more than a host has.
            ExecutionError: a function does not start in its test, so nothing was published.
            ResourceExhaustedError: its test has got no place.
        """
        await check_keys(self.attachments, request)
        async with await self._turn_of(request, owner, shared_as):
            async with self.deploying:
                draft = await self._draft(request, owner, shared_as)
                tested = await self._to_prove(draft) if waits is not None else {}
                if waits is None or not tested:
                    return await self._commit(request_id, draft)
            # Other apps may be deployed while this one starts.
            version = draft.definitions[0].version
            unchanged = f"version {version - 1} stays" if version > 1 else "it was not deployed"
            name, owner_of_app = draft.command.name, draft.command.owner
            with self.dispatcher.candidate(name, draft.definitions, tested, owner_of_app) as proofs:
                await wait_for_proofs(self.dispatcher, self.clock, proofs, waits, unchanged)
                async with self.deploying:
                    if not self.dispatcher.has_app(draft.command.id):
                        raise ConflictError(f"app {name} was stopped while it was being deployed")
                    own = [each for each in proofs if each.name in _unattended(request)]
                    imported = tuple(e.name for e in own if e.has_started and e.is_import_only)
                    untested = tuple(each.name for each in own if not each.has_started)
                    # Another app may have taken one of its addresses meanwhile.
                    draft = await self._draft(request, owner, shared_as, earlier=draft.command)
                    published = await self._commit(request_id, draft)
            return dataclasses.replace(published, only_imported=imported, untested=untested)

    async def _turn_of(self, request: DeployRequest, owner: str, shared_as: str) -> asyncio.Lock:
        """Return the lock by which the deployments of one app follow each other."""
        if request.kind == "detached":
            return asyncio.Lock()
        ref = f"{owner}/{request.name}" if shared_as else request.name
        row = await find_deployed(self.store, request.environment, ref, owner)
        holder = (owner if row is None else row.owner) if self.store.policy.ownership else ""
        return self.turns.setdefault((request.environment, request.name, holder), asyncio.Lock())

    async def _draft(
        self, request: DeployRequest, owner: str, shared_as: str, earlier: PublishApp | None = None
    ) -> _Draft:
        """Resolve and check a version, with ``deploying`` held. It keeps the ids of ``earlier``."""
        ref = f"{owner}/{request.name}" if shared_as else request.name
        known_id, known = await self._known(request, ref, owner)
        row = None if known_id is None else await self.store.apps.get(known_id)
        if self.store.policy.ownership and row is not None:
            owner = row.owner or owner  # A teammate does not take it away.
        if earlier is not None:
            if known_id not in (None, earlier.id):
                raise ConflictError(f"another app {request.name} was deployed meanwhile")
            known_id, known = earlier.id, earlier.functions
        functions = {
            spec.name: known.get(spec.name) or FunctionId(new_id("fu"))
            for spec in request.functions
        }
        app_id = known_id or AppId(new_id("ap"))
        request, weights = await bind_weights(self.store, self.live, app_id, request)
        is_deployed = request.kind == "deployed"
        request = await with_endpoints_decided(
            self.store, self.dispatcher, app_id, request, owner=owner, is_deployed=is_deployed
        )
        plain = AppRequest(
            name=request.name, environment=request.environment, functions=request.functions
        )
        defined = await self.registration.define_functions(app_id, plain, is_deployed=is_deployed)
        version = (1 if row is None else row.version + 1) if is_deployed else 0
        definitions = _with_ids(defined, functions, version)
        self.dispatcher.check_possible(definitions)
        self.custom_domains.check_domains(definitions)
        definition = Definition.of(await self._settled(request.functions))
        command = PublishApp(
            at_us=self.clock.wall_us(),
            id=app_id,
            environment=request.environment,
            name=request.name,
            state=request.kind,
            definition=definition,
            fingerprint=_fingerprint(definition),
            functions=functions,
            tag=request.tag,
            commit_info=request.commit_info,
            strategy=request.strategy,
            owner=owner,
            is_for_lab=any(MODEL_NAME in spec.env for spec in request.functions),
            shared_as=shared_as,
        )
        return _Draft(with_weights(command, weights), definitions, row)

    async def _to_prove(self, draft: _Draft) -> dict[str, bool]:
        """Return the functions that must start before a version is published; see ``to_prove``."""
        command, row = draft.command, draft.current
        # The weights of a served model can only be mounted once it is published.
        if command.state != "deployed" or command.is_for_lab:
            return {}
        specs = command.definition.specs()
        if not (found := to_prove(specs, [])):
            return {}
        if row is None:
            await self.store.apps.check_environment(command.environment)
            return found
        if (await self.store.apps.versions(row.id))[0].fingerprint == command.fingerprint:
            return {}
        found = to_prove(specs, (await self.store.apps.definition(row.id, row.version)).specs())
        if found and not self._runs(row):
            try:
                await self._bring_back(row)
            except Error as error:  # The new version may be what mends it.
                log.warning("an app cannot run now", app=row.name, id=row.id, error=str(error))
        if command.strategy == "recreate":  # Two versions of a function must not run at once.
            pools = self.dispatcher.pools_of(row.id)
            running = {pool.function.spec.name for pool in pools if pool.containers}
            found |= dict.fromkeys(running & found.keys(), True)
        return found

    async def _commit(self, request_id: str, draft: _Draft) -> Published:
        published = await self.store.propose_once(draft.command, request_id)
        assert isinstance(published, Published)
        row = await self.store.apps.get(published.app_id)
        if row is not None and not self._runs(row) and row.version == published.version:
            self._run(row, draft.definitions, draft.command.strategy, is_resumed=False)
        return published

    async def _known(
        self, request: DeployRequest, ref: str, who: str
    ) -> tuple[AppId | None, dict[str, FunctionId]]:
        """The deployed app that this name means to a person, and the ids of its functions."""
        if request.kind == "deployed":
            row = await find_deployed(self.store, request.environment, ref, who)
            if row is not None:
                return row.id, await self.store.apps.functions(row.id)
        return None, {}

    async def _settled(self, specs: list[FunctionSpec]) -> list[FunctionSpec]:
        """Name files as the store does: what a client calls them is forgotten after some days.

        Raises:
            NotFoundError: the last host with a file has gone since the functions were resolved.
        """
        names = {
            file.digest: f"file {file.path}"
            for spec in specs
            for file in spec.source
            if file.digest is not None
        }
        for spec in specs:
            if spec.serialized is not None:
                names[spec.serialized] = f"the serialized function {spec.name}"
        blobs = await self.uploads.digests_of(names)
        if absent := names.keys() - blobs.keys():
            raise NotFoundError(
                f"no host that answers has {names[min(absent)]}",
                hint="deploy again to upload it anew; hostctl host list shows the absent hosts",
            )
        sources: dict[int, list[SourceFile]] = {}
        settled = []
        for spec in specs:
            source = sources.setdefault(
                id(spec.source),
                [
                    file
                    if file.digest is None
                    else msgspec.structs.replace(file, digest=blobs[file.digest])
                    for file in spec.source
                ],
            )
            serialized = None if spec.serialized is None else blobs[spec.serialized]
            settled.append(msgspec.structs.replace(spec, source=source, serialized=serialized))
        return settled

    def _runs(self, row: AppRow) -> bool:
        """Whether the dispatcher has this version of the app, or a later one."""
        return (
            self.dispatcher.has_app(row.id) and self.running_versions.get(row.id, 0) >= row.version
        )

    def _run(
        self,
        row: AppRow,
        definitions: list[FunctionDefinition],
        strategy: Literal["rolling", "recreate"],
        *,
        is_resumed: bool,
    ) -> None:
        version = row.version if row.state == "deployed" else 0
        definitions = [dataclasses.replace(each, version=version) for each in definitions]
        if self.dispatcher.has_app(row.id):
            self.dispatcher.replace_app(
                row.id,
                definitions,
                recreate=strategy == "recreate",
                reason=f"version {row.version} of {row.name} takes its place",
                owner=row.owner,
                version=version,
            )
        else:
            self.dispatcher.add_app(
                row.name,
                definitions,
                row.id,
                None,
                is_resumed=is_resumed,
                owner=row.owner,
                version=version,
            )
        self.running_versions[row.id] = row.version
        self.schedules.look()

    async def restore(self) -> None:
        """Run the newest version of every live app; one that cannot run is tried again later."""
        await self.renew_secrets()
        absent = [row for row in await self.store.apps.live() if not self._runs(row)]
        ready_images: dict[str, ImageId] = {}  # Most apps share their image with others.
        for rows in batched(absent, RESTORED_AT_ONCE, strict=False):
            async with self.deploying, asyncio.TaskGroup() as tasks:
                for row in rows:
                    tasks.create_task(self._try_to_bring_back(row, ready_images))
        await self._load_earlier_versions()

    async def _try_to_bring_back(self, row: AppRow, ready_images: dict[str, ImageId]) -> None:
        try:
            await self._bring_back(row, ready_images)
        except Error as error:
            log.warning("an app cannot run now", app=row.name, id=row.id, error=str(error))

    async def _restore(self, row: AppRow) -> None:
        if not self._runs(row):
            async with self.deploying:
                await self._bring_back(row)

    async def _bring_back(
        self, row: AppRow, ready_images: dict[str, ImageId] | None = None
    ) -> None:
        definitions = await self._stored_functions(row, row.version, ready_images)
        strategy: Literal["rolling", "recreate"] = "rolling"
        if self.dispatcher.has_app(row.id):  # Only then is there a version to replace.
            strategy = (await self.store.apps.versions(row.id))[0].strategy
        if await self.store.apps.is_live(row.id) and not self._runs(row):
            self._run(row, definitions, strategy, is_resumed=True)
            log.info("app is back", app=row.name, id=row.id, version=row.version)

    async def _stored_functions(
        self, row: AppRow, version: int, ready_images: dict[str, ImageId] | None = None
    ) -> list[FunctionDefinition]:
        definition = await self.store.apps.definition(row.id, version)
        request = AppRequest(
            name=row.name, environment=row.environment, functions=definition.specs()
        )
        defined = await self.registration.define_functions(
            row.id, request, is_deployed=row.state == "deployed", ready_images=ready_images
        )
        return _with_ids(defined, await self.store.apps.functions(row.id), version)

    async def _load_earlier_versions(self) -> None:
        """Give the dispatcher the earlier versions on which runs are still open."""
        for app_id, version in self.dispatcher.versions.take_wanted():
            if (row := await self.store.apps.get(app_id)) is None:
                continue
            try:
                functions = await self._stored_functions(row, version)
            except Error as error:  # Its calls and containers ask for it again.
                log.info("a version cannot run now", id=app_id, version=version, why=str(error))
            else:
                self.dispatcher.add_version(app_id, version, functions)

    async def renew_secrets(self) -> list[Pool]:
        """Replace the containers whose secrets have changed, and return their new pools."""
        async with self.secrets_read:  # An older reading must not follow a newer one.
            return self.dispatcher.note_secrets(await self.store.secrets.revisions())

    async def roll_out_secrets(self) -> None:
        """Do the same, and wait a while for endpoints to answer with the new values only."""
        pools = await self.renew_secrets()
        with suppress(TimeoutError):
            async with asyncio.timeout(SECRET_ROLLOUT_WAIT_S):
                while any(e.stand_in is not None and not e.last_failure for e in pools):  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)

    async def tend(self) -> None:
        """End detached apps that have nothing left to do.

        Try again what could not run. For ever.
        """
        idle_since: dict[AppId, int] = {}
        rounds = 0
        rows: list[AppRow] = []
        read_at = -1
        while True:
            await asyncio.sleep(TEND_S)
            rounds += 1
            now_us = self.clock.monotonic_us()
            # Not in every round: each job that waits is a row.
            if (applied := self.store.statistics().applied) != read_at:
                rows, read_at = await self.store.apps.live(), applied
                await self.renew_secrets()  # The request that wrote one may have been cancelled.
            await self._load_earlier_versions()
            if rounds % round(RETRY_S / TEND_S) == 0 and not all(self._runs(row) for row in rows):
                await self.restore()
            for row in rows:
                if row.state != "detached":
                    continue
                asked_us = self.pinned.get(row.id)
                is_busy = (
                    self.dispatcher.is_in_use(row.id)
                    or (asked_us is not None and now_us - asked_us < PINNED_IDLE_US)
                    or bool(await self.store.calls.open_of_app(row.id))
                )
                if is_busy:
                    idle_since.pop(row.id, None)
                elif now_us - idle_since.setdefault(row.id, now_us) >= DETACHED_IDLE_S * 1e6:
                    del idle_since[row.id]
                    self.pinned.pop(row.id, None)
                    await self.stop(row.id, CALLS_ARE_DONE)

    async def replace(self, app_id: AppId, request: AppRequest) -> None:
        """Let an app of a client go on with other functions; those of the same name keep their ids.

        Raises:
            NotFoundError: the app does not run; an image or a file is not there.
            ConflictError: it is deployed, which has versions.
        """
        async with self.deploying:
            if await self.store.apps.is_live(app_id):
                raise ConflictError(f"app {app_id} is deployed", hint="hostctl deploy FILE")
            known = {
                each.name: FunctionId(each.id) for each in self.dispatcher.app(app_id).functions
            }
            ids = {
                spec.name: known.get(spec.name) or FunctionId(new_id("fu"))
                for spec in request.functions
            }
            owner = self.dispatcher.app(app_id).owner
            request = await with_endpoints_decided(
                self.store, self.dispatcher, app_id, request, owner=owner, is_deployed=False
            )
            defined = await self.registration.define_functions(app_id, request, is_deployed=False)
            definitions = _with_ids(defined, ids)
            self.dispatcher.replace_app(
                app_id, definitions, recreate=True, reason="a newer version takes its place"
            )
            self.dispatcher.tag_app(app_id, request.tags)

    async def stop(self, app_id: AppId, reason: str) -> None:
        """End an app for good, of whatever kind it is."""
        if await self.store.apps.is_live(app_id):
            async with self.deploying:
                command = StopApp(at_us=self.clock.wall_us(), id=app_id, reason=reason)
                await self.store.propose(command)
                self.dispatcher.stop_app(app_id, reason)
        else:
            self.dispatcher.stop_app(app_id, reason)
        self.running_versions.pop(app_id, None)

    async def deployment_of(self, row: AppRow, *, is_changed: bool) -> Deployment:
        """A deployed app as the API shows it."""
        pools = self.dispatcher.pools_of(row.id)
        return Deployment(
            app=await self.apps.describe(self.dispatcher.app(row.id)),
            version=row.version,
            is_changed=is_changed,
            rolling_out=rollouts.rolling_out(pools),
            starting=rollouts.starting(pools),
            waiting_for_gpus=rollouts.waiting_for_gpus(pools),
            failed_starts=rollouts.failed_starts(pools),
        )

    async def _row_of(self, ref: str) -> AppRow:
        app = await self.apps.find_app(ref)
        row = await self.store.apps.get(app.id)
        if row is None:
            raise ConflictError(
                f"app {app.name} lives only as long as its client: it has no versions",
                hint="hostctl deploy FILE deploys it",
            )
        return row

    async def versions(self, ref: str) -> list[AppVersion]:
        """The versions of an app, newest first."""
        row = await self._row_of(ref)
        return [
            AppVersion(
                id=str(each.version),
                version=each.version,
                at_us=each.at_us,
                tag=each.tag,
                commit_info=each.commit_info,
                strategy=each.strategy,
                is_current=each.version == row.version,
            )
            for each in await self.store.apps.versions(row.id)
        ]

    @repeatable
    async def create_environment(self, request_id: str, name: str) -> EnvironmentInfo:
        """Make a name space for apps and objects; AlreadyExistsError."""
        info = EnvironmentInfo(id=name, created_at_us=self.clock.wall_us(), apps=0)
        command = CreateEnvironment(at_us=info.created_at_us, name=name)
        await self.store.propose_once(command, request_id, info)
        return info

    @repeatable
    async def delete_environment(self, request_id: str, name: str) -> None:
        """Delete an environment that has no apps and no objects."""
        command = DeleteEnvironment(at_us=self.clock.wall_us(), name=name)
        await self.store.propose_once(command, request_id)


def _with_ids(
    definitions: list[FunctionDefinition], ids: dict[str, FunctionId], version: int = 0
) -> list[FunctionDefinition]:
    return [dataclasses.replace(e, id=ids[e.spec.name], version=version) for e in definitions]


def _unattended(request: DeployRequest) -> set[str]:
    return {spec.name for spec in request.functions if is_unattended(spec)}


def _fingerprint(definition: Definition) -> str:
    return hashlib.blake2b(msgspec.json.encode(definition), digest_size=16).hexdigest()
