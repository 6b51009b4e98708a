"""Lays the files of a job out as a tree, for ``--input`` and for /jobs in a workspace. Pure."""

from __future__ import annotations

import posixpath
from collections.abc import Sequence

from hostd.agent.functions.function_spec import OUTPUT_TARGET
from hostd.control.jobs.job_files import CLASHING, Entry
from hostd.fs import Node
from hostd.fs.tree import directory
from hostd.shared.file_names import spell, unspell
from hostd.store.work.job_records import JobRow


def tree_of(job: JobRow, index: int | None, entries: Sequence[Entry]) -> Node:
    """Return the files as ``hostctl job get`` lays them out, with links that hold at any path."""
    # A later job of the same image may have no right to write into a directory of root's.
    owner = entries[0].node if entries else directory()
    root = directory(uid=owner.uid, gid=owner.gid)
    by_path = {each.path: each for each in entries}
    for each in entries:
        *above, name = unspell(each.path).split(b"/")
        parent = root
        for step in above:
            if step not in parent.children:
                parent.children[step] = directory(uid=owner.uid, gid=owner.gid)
            parent = parent.children[step]
        node = each.node
        if node.is_dir:
            node = node.replace(children={}, opaque=False, implicit=False, packed=None)
        elif node.target.startswith(b"/"):
            has_folder = index is None and job.terms.array and above and above[0].isdigit()
            folder = above[0].decode() if has_folder else ""
            target = _relative_target(job, each, folder, by_path)
            node = node.replace(target=target, size=len(target))
        parent.children.setdefault(name, node)
    return root


def _relative_target(job: JobRow, link: Entry, folder: str, by_path: dict[str, Entry]) -> bytes:
    """A link that leads out of the job's files, as into a volume, keeps its target."""
    target = posixpath.normpath(spell(link.node.target))
    places = ((OUTPUT_TARGET, CLASHING.decode()), (OUTPUT_TARGET, ""), (job.program.directory, ""))
    for top, below in places:
        if target.startswith(f"{top}/"):
            path = posixpath.join(folder, below, target.removeprefix(f"{top}/"))
            if path in by_path or not below:
                start = posixpath.dirname(f"/{link.path}")
                return unspell(posixpath.relpath(f"/{path}", start))
    return link.node.target
