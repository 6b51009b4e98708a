"""The modification times of copied files, and their place in the cache. Pure.

Steps see the times that their sources have on the client, so that ``make`` decides as it does
there. No key holds a time, so a cached layer has the times of the build that made it.
"""

from __future__ import annotations

import itertools
import os
import re
import stat
from collections.abc import Iterable, Iterator, Mapping, Sequence

from hostd.build.copying import AnySource, CopyWork, Source
from hostd.build.steps import PlannedStep, RunWork
from hostd.errors import InvalidError
from hostd.fs import Node, Tree

_PACKAGES = re.compile(
    r"(^|/)(\.hostd/|(requirements|constraints)[^/]*(/[^/]+)?\.(txt|in)$"
    r"|(pyproject\.toml|setup\.cfg|environment\.ya?ml|package(-lock)?\.json|Cargo\.toml)$"
    r"|go\.(mod|sum)$)|\.(lock|whl|deb|rpm|zip|tgz|tar(\.\w+)?)$"
)
"""Installers go by the content of packages and their lists. A change of this changes keys."""
_BUILD_TOOL = re.compile(r"(^|[;&|(\n])\s*(\S*/)?(make|cmake|ninja|meson|cargo)(\s|$|[;&|)])")


def can_be_compared(paths: Iterable[str]) -> bool:
    """Return whether a tool may compare the times of two of these files with each other."""
    return len(list(itertools.islice(_without_packages(paths), 2))) == 2


def has_timed_files(steps: Sequence[PlannedStep]) -> bool:
    """Return whether the steps take a file of the client other than packages and their lists."""
    sources = (source for step in steps for source in step.sources)
    return next(_without_packages(_timed_paths(sources)), None) is not None


def depends_on_times(step: PlannedStep, *, follows_timed_files: bool) -> bool:
    """Return whether a step's result may differ if its sources lack their real times.

    Such a step has a key of its own when it gets the times, so that it never takes a cached layer
    that was built without them. All other steps have one key in both cases.

    Args:
        follows_timed_files: ``has_timed_files`` holds for this step or one before it.
    """
    if isinstance(step.work, RunWork) and step.work.identity:
        return False  # Its key must not depend on its files (``projects.py``).
    if can_be_compared(_timed_paths(step.sources)):
        return True
    return follows_timed_files and _names_build_tool(step)


def _names_build_tool(step: PlannedStep) -> bool:
    if not isinstance(step.work, RunWork):
        return False
    args = step.work.args
    if step.work.is_project:
        command = step.text.removeprefix("RUN ")
    else:
        command = args[-1] if "-c" in args else "".join(args[:1])
    return _BUILD_TOOL.search(command) is not None


def _timed_paths(sources: Iterable[AnySource]) -> Iterator[str]:
    for source in sources:
        if isinstance(source, Source) and source.has_client_times:
            for entry in source.entries:
                if entry.is_file:
                    yield f"{source.name}/{entry.path}".rstrip("/")


def _without_packages(paths: Iterable[str]) -> Iterator[str]:
    return (path for path in paths if not _PACKAGES.search(path))


def with_present_times(
    tree: Tree, cached: Sequence[PlannedStep], *, has_cache_mount: bool, now_ns: int
) -> Tree | None:
    """Give the copied files of a cached layer the times that their sources have now.

    Files that no command has seen yet get exactly those times. Files from before a cached command
    keep theirs, because ``make`` would otherwise repeat that command's work. A cache mount is the
    exception: it may hold what was made of a later edit, which has been reverted since.

    Args:
        cached: the steps that have led to the tree.
        has_cache_mount: one of the commands that are about to run has one.

    Returns:
        The changed tree, or None if all times are right.
    """
    commands = [number for number, step in enumerate(cached) if isinstance(step.work, RunWork)]
    last_command = max(commands, default=-1)
    times: dict[Node, int] = {}
    for number, step in enumerate(cached):
        is_seen = number < last_command
        if not isinstance(step.work, CopyWork) or (is_seen and not has_cache_mount):
            continue
        for node, source_ns in _copied_files(tree, step.work):
            if source_ns is None and not has_cache_mount:
                times.pop(node, None)
                continue
            time_ns = now_ns if source_ns is None else source_ns
            times[node] = max(time_ns, node.mtime_ns) if is_seen else time_ns
    changed = {
        node: node.replace(mtime_ns=time_ns)
        for node, time_ns in times.items()
        if time_ns != node.mtime_ns
    }
    return Tree(_with_nodes(tree.root, changed)) if changed else None


def _copied_files(tree: Tree, work: CopyWork) -> Iterator[tuple[Node, int | None]]:
    """Yield the file at each path to which the work has copied one, with its source's time."""
    destination = os.fsencode(work.destination)
    top = _node_at(tree, destination)
    for source in work.sources:
        assert isinstance(source, Source), "the sources of a cached step are bound"
        place = destination
        if not source.is_directory and top is not None and top.is_dir:
            place += b"/" + os.fsencode(source.name)
        for entry in source.entries:
            node = _node_at(tree, place + b"/" + os.fsencode(entry.path))
            if entry.is_file and node is not None and stat.S_ISREG(node.mode):
                yield node, entry.node.mtime_ns if entry.node else entry.mtime_ns


def _node_at(tree: Tree, path: bytes) -> Node | None:
    try:
        return tree.lookup(tree.resolve(path))
    except InvalidError:  # A later step has made a loop of links there.
        return None


def _with_nodes(node: Node, changed: Mapping[Node, Node]) -> Node:
    """Replace files wherever they stand, so that hard links stay links."""
    if not node.is_dir:
        return changed.get(node, node)
    children = {name: _with_nodes(child, changed) for name, child in node.children.items()}
    return node if children == node.children else node.replace(children=children, packed=None)
