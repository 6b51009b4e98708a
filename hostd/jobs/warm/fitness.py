"""Checks whether a job's own files would have changed what a template's imports did.

The template has the job's image and mounts, and none of the job's files. Its report says where the
imports have looked. A job is forked only if it has nothing of its own in those places.
"""

from __future__ import annotations

import os
import posixpath
import stat
from collections.abc import Iterator, Sequence

import msgspec

from hostd.fs import IndexReader
from hostd.jobs.container_spec import PATH_FILE
from hostd.jobs.warm.container_files import ContainerFiles

MODULE_SUFFIXES = (".py", ".pyc", ".so")
DISTRIBUTION_SUFFIXES = (".dist-info", ".egg-info", ".egg", ".egg-link")
type _Tree = "dict[bytes, _Tree]"


class ImportReport(msgspec.Struct, frozen=True):
    """What a template's imports depend on, as ``runner/import_watch.py`` has recorded it."""

    modules: dict[str, bool]
    """The top-level modules that were sought, and whether each is a file or a regular package."""
    search_path: list[str]
    paths: dict[str, bool]
    """All that were looked at, and whether each is a directory."""
    listed: set[str]
    """The directories whose names were read."""
    searched: set[str]
    """The directories that were searched for distributions."""
    reads_arguments: bool


class Fitness:
    """Compares jobs with the report of one template. Its methods block."""

    def __init__(self, report: ImportReport, script: str) -> None:
        self.report = report
        self._tree: _Tree = {}
        for path in {*report.paths, *report.search_path} - {script}:
            node = self._tree
            for name in filter(None, os.fsencode(path).split(b"/")):
                node = node.setdefault(name, {})

    def difference(
        self, files: ContainerFiles, own_directories: Sequence[str], layers: Sequence[IndexReader]
    ) -> str:
        """Return why a job must run the imports itself; empty if it need not.

        Args:
            layers: the job's own files, and those of its earlier attempts.
        """
        for directory in own_directories:
            for path in self._relevant_in(directory, files.names(directory), files):
                return f"its imports would find the job's own {path}"
        for layer in layers:
            for path in self._looked_at(layer, layer.root_nid, "/", self._tree, files):
                if not files.mount_of(path):
                    return f"its imports would find the job's own {path}"
        return ""

    def _relevant_in(
        self, directory: str, names: Sequence[str], files: ContainerFiles
    ) -> Iterator[str]:
        """Yield those entries of a directory on the search path that the imports have sought."""
        report = self.report
        for name in names:
            path, module = posixpath.join(directory, name), name.partition(".")[0]
            if name.endswith(DISTRIBUTION_SUFFIXES):
                if directory in report.searched and not files.mount_of(path):
                    yield path
            elif module not in report.modules:
                continue
            elif name.endswith(MODULE_SUFFIXES):
                yield path
            elif name == module and stat.S_ISDIR(files.mode(path)):
                # A plain folder is a namespace package, over which an installed package wins.
                wins = not report.modules[module] or files.is_file(f"{path}/__init__.py")
                if wins:
                    yield path

    def _looked_at(
        self, layer: IndexReader, nid: int, directory: str, tree: _Tree, files: ContainerFiles
    ) -> Iterator[str]:
        """Yield the paths below a directory of a layer that the imports have looked at."""
        report = self.report
        if directory in report.listed or directory in report.search_path:
            names = [os.fsdecode(name) for name, _, _ in layer.readdir(nid)]
            names = [name for name in names if name != PATH_FILE]
            yield from self._relevant_in(directory, names, files)
            for name in names:
                is_run_at_start = name.endswith(".pth") and directory.endswith("-packages")
                if is_run_at_start or directory in report.listed:
                    yield posixpath.join(directory, name)
        for entry, below in tree.items():
            if (child := layer.search(nid, entry)) is None or entry == PATH_FILE.encode():
                continue
            path = posixpath.join(directory, os.fsdecode(entry))
            if not stat.S_ISDIR(layer.stat(child).mode) or report.paths.get(path) is False:
                yield path
            else:
                yield from self._looked_at(layer, child, path, below, files)
