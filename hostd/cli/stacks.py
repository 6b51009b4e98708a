"""The Python stacks that ``hostctl explain --stacks`` prints."""

from __future__ import annotations

from collections.abc import Iterator

from hostd.cli.settings import Settings
from hostd.errors import ConflictError
from hostd.sdk.api import routes
from hostd.sdk.api.replies import ContainerStacks

CONTAINERS_MAX = 16


def read_stacks(settings: Settings, ref: str) -> list[ContainerStacks]:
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
    return [settings.api.call(routes.show_container_stacks(each["id"])) for each in containers]


def stack_lines(stacks: ContainerStacks) -> Iterator[str]:
    """Yield the lines for one container. Workers that are all at one place are printed once."""
    yield f"Python stacks in {stacks['container_id']}, with the innermost call first:"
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
