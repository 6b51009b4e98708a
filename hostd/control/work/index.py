"""The table of kinds: it finds work of any kind by a name or an id, and lists it."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from hostd.control.work.kinds.kind import Kind, NameMatch, Precedence, Resource, Use, WorkQuery
from hostd.errors import Error, NotFoundError
from hostd.model import Identity
from hostd.model.work import WORK_KINDS, WorkInfo, WorkKind


@dataclass(frozen=True)
class WorkIndex:
    """Puts one question to every kind of work."""

    kinds: dict[WorkKind, Kind] = field(default_factory=dict, repr=False)
    """``assembly/`` fills this last, because the kinds and the guards need each other's parts."""

    def kind_of(self, work: WorkInfo) -> Kind:
        """Return the row of the table that answers for this work."""
        return self.kinds[work.kind]

    def is_visible(self, work: WorkInfo, who: Identity) -> bool:
        """Return whether a person may see the work."""
        is_private = self.kind_of(work).privacy == "private"
        return not is_private or who.role == "admin" or who.name == work.owner

    async def find_id(self, ref: str) -> WorkInfo | None:
        """Return the work that an id, or the beginning of one, belongs to."""
        for kind in self.kinds.values():
            if (work := await kind.find_id(ref)) is not None:
                return work
        return None

    async def resolve(
        self, ref: str, who: Identity, *, prefer: Sequence[WorkKind] = (), environment: str = ""
    ) -> WorkInfo:
        """Return the work that an id or a name means. Its notes say what else has the name.

        Args:
            prefer: the kinds that a command tries first, after which the person's own work comes
                before that of others, and then ``Precedence`` decides.

        Raises:
            NotFoundError: no work has this id or name.
            ConflictError: it is ambiguous within the kind that wins.
        """
        if (work := await self.find_id(ref)) is not None:
            return work
        matches: list[tuple[tuple[int, bool], NameMatch]] = []
        for name, kind in self.kinds.items():
            if (match := await kind.find_name(ref, who, environment)) is not None:
                may_advance = match.precedence < Precedence.ENDED_OTHER
                place = prefer.index(name) if may_advance and name in prefer else len(prefer)
                is_own = may_advance and match.belongs_to(who.name)
                matches.append(((place, not is_own), match))
        if not matches:
            raise NotFoundError(
                f"no job, app, workspace or other work has the name or id {ref:.80}",
                hint="hostctl work --all lists what there is",
            )
        matches.sort(key=lambda each: (each[0], each[1].precedence))
        best, *others = (match.found for _, match in matches)
        if isinstance(best, Error):
            raise best
        notes = [
            f"{ref} means {best.kind} {best.id} here; the {each.kind} of that name is {each.id}"
            for each in others
            if isinstance(each, WorkInfo) and not each.has_ended
        ]
        return replace(best, notes=notes)

    async def search(
        self, query: WorkQuery, who: Identity | None, kinds: Collection[WorkKind] = WORK_KINDS
    ) -> list[WorkInfo]:
        """Return matching work, the newest first and ended work last.

        Args:
            who: the person who will see the list, or None for a guard, which sees everything.
        """
        found = []
        for name in kinds:
            matching = filter(query.matches, await self.kinds[name].candidates(query))
            visible = (each for each in matching if who is None or self.is_visible(each, who))
            found += sorted(visible, key=_list_order)[: query.limit]
        return sorted(found, key=_list_order)

    async def uses(self, resource: Resource) -> list[Use]:
        """Return all work that refers to a volume, a secret, an image or an environment."""
        return [use for kind in self.kinds.values() for use in await kind.uses(resource)]

    async def stop(self, work: WorkInfo, who: str) -> WorkInfo:
        """Stop work, and return it as it is afterwards."""
        await self.kind_of(work).stop(work, who)
        # Work that has only waited in the queue leaves no record.
        return await self.find_id(work.named_id) or replace(work, state="stopped", has_ended=True)


def _list_order(work: WorkInfo) -> tuple[bool, int]:
    return work.has_ended, -work.created_at_us
