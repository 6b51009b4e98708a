"""Finds a thing of any kind by its id, and changes with whom it is shared.

``store/access/rule.py`` has the rule that reads the result.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from hostd.build.ownership import image_thing, thing_of
from hostd.clock import Clock
from hostd.control.access import things
from hostd.control.access.object_rights import objects_in, written_volumes
from hostd.control.apps.apps import Apps
from hostd.control.apps.calls import Calls
from hostd.control.images.images import image_row
from hostd.control.objects.objects import PREFIXES, required
from hostd.control.pipelines.sharing import SharedJobs
from hostd.control.work.sandboxes import row_of
from hostd.errors import AlreadyExistsError, ConflictError, InvalidError, NotFoundError
from hostd.functions import Scheduler
from hostd.model import ObjectKind
from hostd.model.sharing import GROUP_MARK, LAB, Access, SharingChange
from hostd.shared.names import is_same_person
from hostd.store import Store
from hostd.store.access import rule
from hostd.store.access.grants import Share, image_subject
from hostd.store.access.owners import GiveObject
from hostd.store.access.rule import Thing

_OBJECT_PREFIXES = tuple(f"{each}-" for each in PREFIXES.values())


@dataclass(frozen=True)
class Sharing:
    """Shares things. The caller has checked that the person who asks owns the thing."""

    store: Store
    clock: Clock
    dispatcher: Scheduler
    apps: Apps
    calls: Calls
    shared_jobs: SharedJobs

    async def find(self, ref: str, who: str) -> Thing:
        """Return the thing with an id. An image can also be named, as the person means it."""
        store = self.store
        if ref.startswith(_OBJECT_PREFIXES) and (row := await store.objects.find(ref)):
            return things.of_object(row)
        if ref.startswith("ap-"):
            return things.of_app(store, await self.apps.find_app(ref))
        if ref.startswith("sb-"):
            return things.of_sandbox(await row_of(store, ref))
        if ref.startswith("sn-"):
            return things.of_snapshot(await store.memory_snapshots.get(ref, self.clock.wall_us()))
        if ref.startswith("fc-"):
            with suppress(NotFoundError):
                job, position = await store.jobs.find(ref)
                if position is not None:
                    hint = f"hostctl job share {job.id}"
                    raise InvalidError("an array is only shared whole", hint=hint)
                return things.of_job(job)
            return things.of_call(store, self.dispatcher, await self.calls.find_call(ref))
        image = await image_row(store, ref, who)
        thing = await image_thing(store, image.id, "" if image.id.startswith(ref) else ref)
        if not thing.owner and who in await self._namers(image.id):
            # The image is everybody's, but the person's name for it is theirs to share.
            return thing_of(image.id, [who], thing.name)
        return thing

    async def _namers(self, image_id: str) -> list[str]:
        names = await self.store.image_owners.names()
        return [each.owner for each in names if each.image_id == image_id and each.owner]

    async def change(self, thing: Thing, wanted: SharingChange, who: str) -> list[str]:
        """Share a thing or end that, and return what its owner should know.

        Raises:
            ConflictError: unsharing changes nothing, because the access comes another way.
        """
        if wanted.with_variables and (thing.kind != "job" or wanted.access == "none"):
            raise InvalidError("only the replays of a shared job can get its variables")
        grantees = await self._grantees(wanted.grantees)
        if wanted.access != "none":
            grantees = grantees or {LAB: LAB}
        if wanted.owner is not None:
            thing = await self._give(thing, wanted.owner)
        if not thing.owner:
            return self._of_everybody(thing, wanted)
        if LAB in grantees and wanted.access != "none":
            await self._check_only_one_for_lab(thing)
        command = Share(
            at_us=self.clock.wall_us(),
            subjects=await self._subjects(thing, who),
            grantees=tuple(grantees.values()),
            access=wanted.access,
            has_variables=wanted.with_variables,
            # A deployed app is recorded with two different times, so its age is no guide.
            is_earlier_work=rule.is_earlier_work(self.store, thing)
            or (thing.kind == "app" and self.store.grants.private_since_us != 0),
        )
        before = rule.grants_of(self.store, thing)
        await self.store.propose(command)
        if not self.store.policy.ownership:
            return [
                "all is shared in this lab until an admin runs hostctl cluster set ownership on"
            ]
        if wanted.access == "none":
            left = self._still_shared(thing, list(grantees))
            if left and wanted.owner is None and rule.grants_of(self.store, thing) == before:
                raise left
            return [f"{left.text}; {left.hint}"] if left else []
        return await self._notes(thing, list(grantees), wanted.access)

    async def _grantees(self, spelled: Sequence[str]) -> dict[str, str]:
        """Return how the state stores each grantee, by its name."""
        found = {}
        for each in spelled:
            if each.startswith(GROUP_MARK):
                if each.removeprefix(GROUP_MARK) not in await self.store.shares.rules("group"):
                    raise NotFoundError(
                        f"there is no group {each}",
                        hint="hostctl share list shows the groups; an operator puts people into one"
                        " with hostctl share set USER --group NAME",
                    )
                found[each] = each
            elif each == LAB:
                found[each] = each
            else:
                try:
                    user = await self.store.users.find(each)
                except NotFoundError as error:
                    if each not in await self.store.shares.rules("group"):
                        raise
                    raise NotFoundError(error.text, hint=f"the group is written @{each}") from None
                found[user.name] = user.id
        return found

    @staticmethod
    def _of_everybody(thing: Thing, wanted: SharingChange) -> list[str]:
        if wanted.access == "change" or (wanted.access == "read" and thing.kind == "image"):
            return [f"{thing.title} has no owner, so it belongs to everybody already"]
        give = f"hostctl {thing.kind} unshare {thing.name} --owner USER"
        raise InvalidError(
            f"{thing.title} has no owner, so it belongs to everybody",
            hint=f"an operator gives it one: {give}" if thing.kind in PREFIXES else None,
        )

    async def _namesakes(self, thing: Thing) -> list[Thing]:
        """Return the other objects or deployed apps that have the name of this one."""
        found: list[Thing] = []
        if thing.kind == "app":
            app = await self.store.apps.get(thing.id)
            if app is not None and app.state == "deployed":
                apps = await self.store.apps.deployed(app.environment, app.name)
                found = [things.of_app(self.store, each) for each in apps]
        elif thing.kind in PREFIXES:
            kind: ObjectKind = (await required(self.store, thing.id)).kind
            rows = await self.store.objects.named(kind, thing.name, thing.environment)
            found = [things.of_object(each) for each in rows]
        return [each for each in found if each.id != thing.id]

    async def _check_only_one_for_lab(self, thing: Thing) -> None:
        """Refuse to make a name ambiguous for the whole lab, whose scripts would then all fail."""
        for other in await self._namesakes(thing):
            if rule.access_of(self.store, other, [LAB]) != "none" and self.store.policy.ownership:
                raise rule.taken_in_lab(other)

    async def _give(self, thing: Thing, owner: str) -> Thing:
        if thing.kind not in PREFIXES:
            raise InvalidError(f"{thing.title} cannot be given to somebody else")
        if any(is_same_person(each.owner, owner) for each in await self._namesakes(thing)):
            raise AlreadyExistsError(
                f"{owner} has a {thing.title} already", hint="rename one of the two first"
            )
        await self.store.propose(GiveObject(at_us=self.clock.wall_us(), id=thing.id, owner=owner))
        return thing._replace(owner=owner)

    async def _subjects(self, thing: Thing, who: str) -> tuple[str, ...]:
        if thing.kind == "image":  # Each owner decides for themselves, and an operator for all.
            owners = dict.fromkeys((thing.owner, *thing.co_owners, *await self._namers(thing.id)))
            own = [each for each in owners if is_same_person(each, who)]
            return tuple(image_subject(thing.id, each) for each in own or owners)
        if thing.kind == "app":
            return (thing.id, *await self.store.apps.running_earlier_versions(thing.id))
        return (thing.id,)

    def _still_shared(self, thing: Thing, grantees: Sequence[str]) -> ConflictError | None:
        """Say through whom those with whom a thing was unshared keep their access, if they do."""
        left = [each.grantee for each in rule.grants_of(self.store, thing)]
        if grantees:
            people = (each for each in grantees if each != LAB)
            groups = [GROUP_MARK + self.store.grants.groups.get(each, "") for each in people]
            left = [each for each in left if each in (*grantees, *groups, LAB)]
        if not left:
            return None
        whom = ", ".join("the lab" if each == LAB else each for each in left)
        ways = {"job": "its schedule", "call": "its app", "image": "another of its owners"}
        hints = [f"{ways[thing.kind]} may share it too"] if thing.kind in ways else []
        if grantees and (command := rule.share_command(thing, "", "read")):
            hints.insert(0, f"{command.replace(' share ', ' unshare ', 1)} ends all its sharing")
        return ConflictError(f"{thing.title} is still shared with {whom}", hint="; ".join(hints))

    async def _notes(self, thing: Thing, grantees: Sequence[str], access: Access) -> list[str]:
        if thing.kind == "job" and (job := await self.store.jobs.get(thing.id)) is not None:
            missing = await self.shared_jobs.missing_for(job, self._somebody(grantees[0]))
            lacks = f"this stays yours, so a replay lacks it: {'; '.join(missing)}"
            return [lacks] if missing else []
        if thing.kind == "app" and access == "change":
            return await self._needed_to_deploy(thing, grantees)
        return []

    def _somebody(self, grantee: str) -> str:
        """Return a user who stands for a grantee. Nobody has the lab's name."""
        return next(iter(self.store.grants.members_of(grantee)), LAB)

    async def _needed_to_deploy(self, app: Thing, grantees: Sequence[str]) -> list[str]:
        """Name the secrets and volumes of an app without which the grantees cannot deploy it."""
        if (row := await self.store.apps.get(app.id)) is None:
            return []
        specs = (await self.store.apps.definition(row.id, row.version)).functions
        mounts = [mount for spec in specs for mount in spec.mounts]
        secrets = [secret for spec in specs for secret in spec.secrets]
        notes = []
        for object_id in sorted(objects_in(secrets, mounts)):
            if (found := await self.store.objects.find(object_id)) is None:
                continue
            used = things.of_object(found)
            needed: Access = "change" if object_id in written_volumes(mounts) else "read"
            for grantee in grantees:
                people = self.store.grants.members_of(grantee)
                if not all(rule.allows(self.store, used, e, needed) for e in people):
                    command = rule.share_command(used, "" if grantee == LAB else grantee, needed)
                    notes.append(f"to deploy it, they need its {used.title} too: {command}")
        return notes
