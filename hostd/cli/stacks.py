"""The Python stacks that ``hostctl explain --stacks`` prints."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from hostd.cli.settings import Settings
from hostd.errors import ConflictError
from hostd.sdk.api import routes
from hostd.sdk.api.replies import ContainerStacks
from hostd.shared.launchers import call_in_words

CONTAINERS_MAX = 16


class Stacks(NamedTuple):
    """The stacks of one container, and its place if it is a rank of a gang."""

    stacks: ContainerStacks
    gang_id: str = ""
    rank: int | None = None


def read_stacks(settings: Settings, ref: str) -> list[Stacks]:
    """Return the stacks in each container of some work, such as all ranks of a gang."""
    work = settings.api.call(routes.show_work(ref))
    containers = work["containers"]
    if work["named_container"] or not containers:  # The route says why there is none.
        containers = [settings.api.call(routes.show_work_container(ref))]
    if len(containers) > CONTAINERS_MAX:
        raise ConflictError(
            f"{ref} runs in {len(containers):,} containers",
            hint="name one task, or one of the containers that hostctl ps lists",
        )
    is_job = work["kind"] == "job"
    found = []
    for each in containers:
        info = settings.api.call(routes.show_container(each["id"])) if is_job else None
        stacks = settings.api.call(routes.show_container_stacks(each["id"]))
        found.append(
            Stacks(stacks, info.get("gang_id", ""), info.get("rank")) if info else Stacks(stacks)
        )
    return sorted(found, key=lambda each: (each.gang_id, each.rank or 0))


def difference_lines(found: Sequence[Stacks]) -> Iterator[str]:
    """Yield where the ranks of each gang are, beginning with those that differ from most others."""
    for gang_id in dict.fromkeys(each.gang_id for each in found if each.gang_id):
        by_places: dict[frozenset[tuple[str, ...]], list[str]] = {}
        for each in found:
            if each.gang_id == gang_id and (places := _places(each.stacks)):
                by_places.setdefault(places, []).append(str(each.rank))
        groups = sorted(by_places.items(), key=lambda group: len(group[1]))
        if len(groups) == 1 and len(groups[0][1]) > 1:
            yield f"Ranks {', '.join(groups[0][1])} are at the same place."
        if len(groups) < 2:
            continue
        is_one_odd = len(groups) == 2 and len(groups[0][1]) == 1 < len(groups[1][1])
        yield (
            f"Rank {groups[0][1][0]} differs from the others:"
            if is_one_odd
            else "The ranks differ:"
        )
        common = frozenset.intersection(*by_places)
        for places, ranks in groups:
            who = f"rank {ranks[0]} is" if len(ranks) == 1 else f"ranks {', '.join(ranks)} are"
            others = [frames for each in by_places if each != places for frames in each]
            yield f"  {who} in {_parting(min(places - common or places), others)}"


def _places(stacks: ContainerStacks) -> frozenset[tuple[str, ...]]:
    """Return the stacks of a rank's workers. Helpers and threads differ in a sound gang too."""
    processes = [
        each
        for each in stacks["processes"]
        if each["threads"] and call_in_words(each["command"].split()) is None
    ]
    places = set()
    for process in (each for each in processes if each["command"] == processes[0]["command"]):
        main = [each for each in process["threads"] if "MainThread" in each["name"]]
        places.add(tuple((main or process["threads"])[0]["frames"]))
    return frozenset(places) - {()}


def _parting(frames: tuple[str, ...], others: Sequence[tuple[str, ...]]) -> str:
    """Return the innermost call of a stack, with the outermost one that no other stack shares."""
    for depth in range(1, len(frames)):
        if all(each[-depth:] != frames[-depth:] for each in others):
            return f"{frames[0]}, called from {frames[-depth]}"
    return frames[0]


def stack_lines(found: Stacks) -> Iterator[str]:
    """Yield the lines for one container. Workers that are all at one place are printed once."""
    stacks = found.stacks
    place = stacks["container_id"]
    if found.rank is not None:
        place = f"rank {found.rank} ({place})"
    yield f"Python stacks in {place}, with the innermost call first:"
    first_with: dict[tuple[tuple[str, ...], ...], int] = {}
    for process in stacks["processes"]:
        yield f"  process {process['pid']}: {process['command']}"
        frames = tuple(tuple(each["frames"]) for each in process["threads"])
        if process["problem"]:
            yield f"    {process['problem']}"
        elif first_with.setdefault(frames, process["pid"]) != process["pid"]:
            yield f"    the same as process {first_with[frames]}"
        else:
            for thread in process["threads"]:
                yield f"    thread {thread['name']}"
                yield from (f"      {frame}" for frame in thread["frames"])
    yield from (f"  note: {each}" for each in stacks["notes"])
