"""Apps and served models in the table of kinds, with their functions and containers."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import ClassVar
from urllib.parse import quote

from msgspec.structs import replace

from hostd.control.access import things
from hostd.control.apps.apps import Apps
from hostd.control.apps.deployments import Deployments
from hostd.control.apps.problems import AppProblems
from hostd.control.apps.served_models import ServedModels
from hostd.control.work.kinds.kind import (
    KeepsNoFiles,
    NameMatch,
    Precedence,
    Privacy,
    Resource,
    Use,
    WorkQuery,
    only_container,
    only_one,
)
from hostd.control.work.sandbox_makers import SandboxMakers
from hostd.errors import ConflictError, Error, NotFoundError
from hostd.functions import Scheduler
from hostd.functions.lookup import PREFIX_CHARS_MIN, whole_id
from hostd.ids import AppId, ContainerId
from hostd.model import AppEnd, AppInfo, ContainerInfo, Explanation, FunctionDefinition, Identity
from hostd.model.work import WorkContainer, WorkInfo, WorkKind
from hostd.shared.names import is_same_person
from hostd.store import History, Store
from hostd.store.access import rule


def function_refers(function: FunctionDefinition, resource: Resource) -> bool:
    """Return whether the containers of a function get a resource."""
    spec = function.spec
    return resource.is_among(function.environment, [spec.image_id], spec.secrets, spec.mounts)


@dataclass(frozen=True)
class AppKind(KeepsNoFiles):
    """Ephemeral, detached and deployed apps, except for those that serve a model."""

    store: Store
    history: History
    dispatcher: Scheduler
    apps: Apps
    deployments: Deployments
    problems: AppProblems
    models: ServedModels
    sandbox_makers: SandboxMakers

    kind: ClassVar[WorkKind] = "app"
    privacy: Privacy = "listed"
    at_drain = "finishes its current inputs, and starts its next containers on other hosts"
    without_owner = "goes on if it is deployed, and otherwise ends with its calls"

    async def find_id(self, ref: str) -> WorkInfo | None:
        found = None
        with suppress(NotFoundError):
            if ref.startswith("ap-"):
                found = await self._info(ref)
            elif ref.startswith("ct-"):
                found = await self._of_container(ref)
            elif ref.startswith("fu-"):
                functions = {str(each.id): each for each in self.dispatcher.definitions()}
                if key := whole_id(ref, functions, "function"):
                    found = await self._of_function(functions[key])
        return found if found is not None and found.kind == self.kind else None

    async def find_name(self, name: str, who: Identity, environment: str) -> NameMatch | None:
        """Prefer a deployed app, then a running one, then ``APP.FUNCTION``, then the newest."""
        owner, _, name = name.rpartition("/")
        listed = [each for each in await self.apps.list_all() if owner in ("", each.owner)]
        apps = [e for e in listed if e.name == name and environment in ("", e.environment)]
        apps = self._nearest(apps, who)
        apps.sort(key=_preference, reverse=True)
        if busy := [each for each in apps if _is_busy(each)]:
            kinds = {each.kind for each in busy}
            if "deployed" in kinds:  # Those of several colleagues are ambiguous.
                first = busy[0]
                busy = [
                    e for e in busy if (e.kind, e.environment) == (first.kind, first.environment)
                ]
            elif "detached" not in kinds:
                busy = busy[:1]
            rank = Precedence.DETACHED_APP if kinds == {"detached"} else Precedence.RUNNING_APP
            return NameMatch(rank, only_one(name, "apps", self._infos(busy)))
        if apps:
            return NameMatch(Precedence.STOPPED_APP, self._infos(apps)[0])
        functions = {
            str(each.app_id): each
            for each in self.dispatcher.definitions()
            if self.dispatcher.function_name(each.id) == name
            and not each.variant_of
            and environment in ("", each.environment)
        }
        ids = [e.id for e in self._nearest([e for e in listed if e.id in functions], who)]
        if not ids:
            return None
        return NameMatch(Precedence.OTHER, await self._of_function(functions[max(ids)]))

    def _nearest(self, apps: list[AppInfo], who: Identity) -> list[AppInfo]:
        """Return the person's own apps among namesakes, or else the shared ones, or else all.

        An own app that has stopped does not hide a running one that is shared, such as the team's
        deployment of a file that the person has once run.
        """
        own = [each for each in apps if is_same_person(each.owner, who.name)]
        if any(map(_is_busy, own)):
            return own
        store = self.store
        shared = [e for e in apps if rule.allows(store, things.of_app(store, e), who.name, "see")]
        deployed = [each for each in shared if each.kind == "deployed" and _is_busy(each)]
        return deployed or own or shared or apps

    async def candidates(self, query: WorkQuery) -> list[WorkInfo]:
        if self.kind == "model" and not self.models.all():
            return []
        apps = await self.apps.list_all() if query.with_ended else self.dispatcher.apps()
        return [each for each in self._infos(apps) if each.kind == self.kind]

    async def explain(self, work: WorkInfo) -> Explanation:
        """Return an explanation that begins with whatever keeps failing in the app or function."""
        if work.named_container:
            return await self.dispatcher.explain(work.named_id)
        if work.has_ended:
            return Explanation(id=work.id, sentence=f"{work.id} {work.name} stopped: {work.reason}")
        found = await self.dispatcher.explain(work.named_id)
        of_app = await self.problems.list_problems(work.id)
        if not (problems := [each for each in of_app if work.named_function in ("", each.id)]):
            return found
        first, *others = [f"{each.function} is {each.health}: {each.text}" for each in problems]
        see = [f"try     hostctl logs {each.see}" for each in problems]
        return replace(found, sentence=first, lines=[*others, found.sentence, *found.lines, *see])

    async def log_id(self, work: WorkInfo) -> str:
        return work.named_id

    async def container(self, work: WorkInfo) -> WorkContainer:
        hint = "hostctl shell FILE::FUNCTION opens a new container like those of a function"
        return only_container(work, hint)

    async def stop(self, work: WorkInfo, who: str) -> None:
        if work.named_function:
            raise ConflictError(
                f"this is one function of {work.title}, and cannot be stopped alone",
                hint=f"hostctl stop {work.id} stops the whole app",
            )
        if work.named_container:
            self.dispatcher.stop_container(ContainerId(work.named_id))
        else:
            app = await self.apps.find_app(work.id)
            with suppress(NotFoundError):  # It has stopped under an earlier leader.
                await self.deployments.stop(AppId(work.id), AppEnd().reason)
            await self.sandbox_makers.end_of_app(app, who)

    async def uses(self, resource: Resource) -> list[Use]:
        """Read deployed apps from the state, because a new leader may not have restored them.

        An app that is not deployed needs a resource later only for its calls, which say so.
        """
        deployed = await self._deployed_users(resource)
        ids = {e.app_id for e in self.dispatcher.definitions() if function_refers(e, resource)}
        holders = defaultdict[str, list[WorkContainer]](list)
        for each in self.dispatcher.containers():  # Some may run an earlier version.
            with suppress(Error):
                if function_refers(self.dispatcher.function_of(ContainerId(each.id)), resource):
                    holders[each.app_id].append(_container(each))
        running = {e.id: e for e in self.dispatcher.apps() if e.id in ids or e.id in holders}
        return [
            Use(work, holders[work.id], is_needed_later=work.id in deployed)
            for work in self._infos(list((deployed | running).values()))
            if work.kind == self.kind
        ]

    async def _deployed_users(self, resource: Resource) -> dict[str, AppInfo]:
        found: dict[str, AppInfo] = {}
        for row in await self.store.apps.live():
            if row.state != "detached" and any(
                resource.is_among(row.environment, [spec.image_id], spec.secrets, spec.mounts)
                for spec in (await self.store.apps.definition(row.id, row.version)).specs()
            ):
                found[row.id] = AppInfo(
                    id=row.id,
                    name=row.name,
                    state="running",
                    created_at_us=row.created_at_us,
                    functions=[],
                    owner=row.owner,
                )
        return found

    async def _of_container(self, ref: str) -> WorkInfo | None:
        container: ContainerInfo | None
        try:
            container = self.dispatcher.container(ContainerId(ref))
        except NotFoundError:
            container = await self.history.container(ref) if len(ref) >= PREFIX_CHARS_MIN else None
        if container is None:
            return None
        work = WorkInfo(
            kind="app",
            id=container.app_id,
            name=container.app,
            owner=container.owner,
            state="stopped",
            has_ended=True,
        )
        with suppress(NotFoundError):  # The history may keep a container longer than its app.
            work = await self._info(container.app_id)
        return replace(work, named_container=_container(container))

    async def _of_function(self, function: FunctionDefinition) -> WorkInfo:
        own = [each for each in self.dispatcher.containers() if each.function_id == function.id]
        return replace(
            await self._info(function.app_id),
            named_function=function.id,
            containers=[_container(each) for each in own],
            page=f"/apps/{function.app_id}/{quote(function.spec.name, safe='')}",
        )

    async def _info(self, app_id: str) -> WorkInfo:
        return self._infos([await self.apps.find_app(app_id)])[0]

    def _infos(self, apps: Sequence[AppInfo]) -> list[WorkInfo]:
        models = {str(e.pool.function.app_id): name for (_, name), e in self.models.all().items()}
        containers = defaultdict[str, list[WorkContainer]](list)
        for each in self.dispatcher.containers():
            containers[each.app_id].append(_container(each))
        asleep = models.keys() - containers.keys()
        return [
            WorkInfo(
                kind="model" if app.id in models else "app",
                id=app.id,
                name=models.get(app.id, app.name),
                owner=app.owner,
                state="asleep" if app.id in asleep else app.state,
                reason=app.reason,
                has_ended=app.state == "stopped",
                created_at_us=app.created_at_us,
                containers=containers[app.id],
                page=f"/apps/{app.id}",
            )
            for app in apps
        ]


class ModelKind(AppKind):
    """Served models. Each is a deployed app, and has that app's id and the model's name."""

    kind: ClassVar[WorkKind] = "model"
    without_owner = "is still served"

    async def find_name(self, name: str, who: Identity, environment: str) -> NameMatch | None:
        found = [
            await self._info(endpoint.pool.function.app_id)
            for (its_environment, its_name), endpoint in self.models.all().items()
            if its_name == name and environment in ("", its_environment)
        ]
        return NameMatch(Precedence.OTHER, only_one(name, "models", found)) if found else None

    async def container(self, work: WorkInfo) -> WorkContainer:
        return only_container(work, "a request wakes it; hostctl model list shows its address")


def _container(info: ContainerInfo) -> WorkContainer:
    return WorkContainer(id=info.id, host_id=info.host_id)


def _is_busy(app: AppInfo) -> bool:
    """Return whether an app runs. A detached app outlasts its last call by some seconds."""
    has_work = any(e.containers or e.inputs_queued or e.inputs_running for e in app.functions)
    return app.state == "running" and (has_work or app.kind != "detached")


def _preference(app: AppInfo) -> tuple[bool, bool, str]:
    is_running = app.state == "running"
    return is_running and app.kind == "deployed", is_running, app.id
