"""What operators have set for the queue, and the caps that follow from it. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from hostd.errors import NoCapacityError
from hostd.model.shares import GPU_HOURS_DAYS, ShareKind, ShareRule
from hostd.scheduler.gpus import in_words
from hostd.scheduler.request import AllocationRequest
from hostd.scheduler.resources import CPU_DIGITS

DEFAULT: Final = ShareRule()


class Party(NamedTuple):
    """A user or a group."""

    kind: ShareKind
    name: str

    def __str__(self) -> str:
        return f"group {self.name}" if self.kind == "group" else self.name


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """Without any, all users are equal and nothing is capped."""

    users: Mapping[str, ShareRule] = field(default_factory=dict)
    groups: Mapping[str, ShareRule] = field(default_factory=dict)
    gpu_hours: Mapping[str, float] = field(default_factory=dict)
    """That each owner has held in the days that a cap counts."""
    gpu_names: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The kinds of GPUs that a name means here."""
    over_quota: Mapping[str, str] = field(default_factory=dict)
    """Why the jobs of these owners wait: they store more than their quota."""
    preempts: bool = True
    preempts_functions: bool = False
    """The containers of functions count as jobs that would start over. It needs ``preempts``."""
    preempt_after_s: float = 600
    """A job that is no scavenger runs so long before it may be preempted."""
    spare_after_s: float = 7_200
    """A job that is not resumable is spared once it has run so long. 0: all count as resumable."""
    data_wait_s: float = 600
    """A job with GPUs waits for its volumes until it has been queued for so long."""

    def covers(self, request: AllocationRequest | None) -> bool:
        """Return whether the rules of preemption apply to a request's containers."""
        if request is None or not request.is_preemptible:
            return False
        return request.kind != "function" or self.preempts_functions

    def of(self, party: Party) -> ShareRule:
        """The rule of a user or group."""
        return (self.groups if party.kind == "group" else self.users).get(party.name, DEFAULT)

    def top(self, owner: str) -> Party:
        """As whom an owner competes with all others: the group, else alone."""
        group = self.users.get(owner, DEFAULT).group
        return Party("group", group) if group else Party("user", owner)

    def members(self, party: Party) -> list[str]:
        """The owners whose work counts as a party's."""
        if party.kind == "user":
            return [party.name]
        return [name for name, rule in self.users.items() if rule.group == party.name]

    def total(self, party: Party, by_owner: Mapping[str, float]) -> float:
        """The sum over a party's members."""
        return sum(by_owner.get(each, 0) for each in self.members(party))

    def guaranteed(self, party: Party) -> int:
        """GPUs; of a group no fewer than of its members together."""
        of_members = sum(
            self.users.get(each, DEFAULT).gpus_guaranteed for each in self.members(party)
        )
        return max(self.of(party).gpus_guaranteed, of_members)

    def binding(self, owner: str) -> Iterator[tuple[Party, ShareRule]]:
        """The rules whose caps bind an owner."""
        if (rule := self.users.get(owner)) is not None:
            yield Party("user", owner), rule
            if rule.group:
                yield Party("group", rule.group), self.groups.get(rule.group, DEFAULT)


class Caps:
    """The caps on GPUs, while one pass gives more of them."""

    def __init__(
        self, rules: Rules, gpus_held: Mapping[str, float], size: Callable[[str], float]
    ) -> None:
        """``size`` is ``Ledger.size``."""
        self._rules = rules
        self._held = dict(gpus_held)
        self._size = size

    def add(self, owner: str, wishes: Sequence[str], count: int) -> None:
        """An owner holds so many more containers."""
        more = max(map(self._size, wishes), default=0) * count
        self._held[owner] = self._held.get(owner, 0) + more

    def without(self, freed: Mapping[str, float]) -> Caps:
        """Return the caps as they would be if some owners held so many GPUs less."""
        held = {owner: gpus - freed.get(owner, 0) for owner, gpus in self._held.items()}
        return Caps(self._rules, held, self._size)

    def allowed(self, request: AllocationRequest) -> tuple[tuple[str, ...], str]:
        """The GPU wishes that the caps leave a request; if they leave none, why."""
        if request.kind == "job" and request.owner in self._rules.over_quota:
            return (), self._rules.over_quota[request.owner]
        wishes = request.demand.gpu
        for party, rule in self._rules.binding(request.owner) if wishes else ():
            hours_max = rule.gpu_hours_max
            if (
                hours_max is not None
                and self._rules.total(party, self._rules.gpu_hours) >= hours_max
            ):
                return (
                    (),
                    f"{party} has used the cap of {hours_max:g} GPU-hours in {GPU_HOURS_DAYS} days",
                )
            if rule.gpus_max is not None:
                held = self._rules.total(party, self._held)
                left = rule.gpus_max - held + 10**-CPU_DIGITS / 2
                wishes = tuple(each for each in wishes if self._size(each) * request.count <= left)
                if not wishes:
                    return (), (
                        f"it needs {in_words(request.demand.gpu)}; {party} holds {round(held, 2):g}"
                        f" and has a cap of {rule.gpus_max} at once"
                    )
        return wishes, ""


def check_caps(request: AllocationRequest, rules: Rules, size: Callable[[str], float]) -> None:
    """Refuse what a cap never allows: NoCapacityError."""
    least = min(map(size, request.demand.gpu), default=0) * request.count
    allowed = [
        (0 if rule.gpu_hours_max == 0 else rule.gpus_max, party)
        for party, rule in rules.binding(request.owner)
    ]
    most, party = min((each for each in allowed if each[0] is not None), default=(None, None))
    if most is not None and least > most:
        asked = f"{round(least, 3):g} GPU{'' if least == 1 else 's'}"
        raise NoCapacityError(
            f"{request.title} asks for {asked}, but {party} has a cap of {most} at once",
            hint=f"ask for {f'at most {most}' if most else 'none'}, or ask an operator;"
            " hostctl share list shows the caps",
        )
