"""Gives the steps of a stage the files of other stages, images and downloads, once these are there.

Sources are matched in the other image's tree, with the rules of ``copying.py``: patterns, links
that are followed inside it, names that cannot lead out of it. What is found keeps its owner, times
and attributes, and hard links stay links. The key of a step has the content that it copies, so
another stage that changed and made the same files changes nothing here.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial

from hostd.build.copying import AnySource, CopyWork, Entry, RemoteSource, Source, selected
from hostd.build.lines import problem
from hostd.build.patterns import ContextError, inside, is_pattern, matches, matches_path
from hostd.build.steps import PlannedStep, RunWork
from hostd.errors import InvalidError
from hostd.fs import Node, Tree, directory


def bound(step: PlannedStep, found: Mapping[RemoteSource, list[Source]]) -> PlannedStep:
    """The step with its remote sources replaced by what they turned out to be.

    Raises:
        DockerfileError: a mount needs one file or directory.
    """

    def known(source: AnySource) -> list[Source]:
        return found[source] if isinstance(source, RemoteSource) else [source]

    work = step.work
    if isinstance(work, CopyWork):
        sources = tuple(each for source in work.sources for each in known(source))
        warning = step.warning if sources else "no file matches: nothing is copied"
        return replace(step, work=replace(work, sources=sources), warning=warning)
    assert isinstance(work, RunWork), "only these have sources"
    mounts = []
    for mount in work.mounts:
        if isinstance(mount.files, RemoteSource):
            files = known(mount.files)
            if len(files) != 1:
                line, column = mount.files.position
                raise problem(f'"{mount.files.pattern}": not found', line=line, column=column)
            mount = replace(mount, files=files[0])
        mounts.append(mount)
    return replace(step, work=replace(work, mounts=tuple(mounts)))


def match_tree(tree: Tree, wanted: RemoteSource) -> list[Source]:
    """The files of an image that a word stands for; empty only for a pattern without matches.

    Raises:
        DockerfileError: a name is not there, or the pattern cannot be read.
    """
    line, column = wanted.position
    try:
        return _match(tree, wanted)
    except (ContextError, InvalidError) as error:
        raise problem(error.text, line=line, column=column, hint=error.hint) from error


def _match(tree: Tree, wanted: RemoteSource) -> list[Source]:
    names = inside(wanted.pattern)
    if not any(is_pattern(name) for name in names):
        if tree.lookup(tree.resolve(_path(names))) is None:
            raise ContextError(f'"/{"/".join(names)}": not found')
        found = [_path(names)]
    elif wanted.selection.with_parents:
        every = (path for path, _ in tree.walk())
        found = [path for path in every if matches_path(names, os.fsdecode(path[1:]).split("/"))]
    else:
        found = sorted(_matching(tree, b"", names))
    sources = []
    for path in found:
        node = tree.lookup(tree.resolve(path)) or tree.lookup(path)
        assert node is not None, "it was just found"
        way = inside(os.fsdecode(path))
        source = _source(way[-1] if way else "", node)
        kept = selected(source, wanted.pattern, way, wanted.selection, partial(_directory, tree))
        sources += [] if kept is None else [kept]
    return sources


def _path(names: Sequence[str]) -> bytes:
    return os.fsencode("/" + "/".join(names))


def _directory(tree: Tree, path: Sequence[str]) -> Entry:
    """A directory on the way to a source; links on that way become directories."""
    node = tree.lookup(tree.resolve(_path(path)))
    return _entry("/".join(path), directory() if node is None else node, implicit=True)


def _matching(tree: Tree, path: bytes, patterns: list[str]) -> Iterator[bytes]:
    if not patterns:
        yield path
        return
    node = tree.lookup(tree.resolve(path or b"/"))
    for name in node.children if node is not None else ():
        if matches(patterns[0], os.fsdecode(name)):
            yield from _matching(tree, path + b"/" + name, patterns[1:])


def _source(name: str, node: Node) -> Source:
    if not node.is_dir:
        return Source(name=name, is_directory=False, entries=(_entry("", node),))
    return source_of_tree(name, Tree(node))


def source_of_tree(name: str, tree: Tree) -> Source:
    """The contents of a directory as something that can be copied."""
    entries = tuple(
        _entry(os.fsdecode(path[1:]), node) for path, node in tree.walk() if path != b"/"
    )
    return Source(name=name, is_directory=True, entries=entries, mtime_ns=tree.root.mtime_ns)


def _entry(path: str, node: Node, *, implicit: bool = False) -> Entry:
    own = node
    if node.is_dir:
        # Its children would come along, whether they are copied or not.
        own = node.replace(children={}, packed=None, implicit=implicit or node.implicit)
    return Entry(path=path, kind="node", node=own)
