"""The steps that turn what a container sees of a volume into a newer version. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from hostd.fs.saving.merging import permissions_of
from hostd.fs.tree import Node, Tree, directory, facts_of, split, whiteout


class Step(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Create, replace or remove one name. Its directories have no children."""

    path: bytes
    old: Node | None
    new: Node | None


def steps_between(
    old: Node | None, new: Node | None, hints: Sequence[Node] | None, path: bytes = b""
) -> Iterator[Step]:
    """Yield the differences between two trees, in an order in which they can be applied.

    Args:
        hints: layers that name every path at which the trees may differ. None: compare all.
    """
    if old is not None and new is not None and old.is_dir != new.is_dir:
        yield from steps_between(old, None, None, path)
        old = None
    if (either := old or new) is None or not either.is_dir:
        if (old and facts_of(old)) != (new and facts_of(new)):
            yield Step(path, old, new)
        return
    if new is not None and path and (old is None or permissions_of(old) != permissions_of(new)):
        yield Step(path, old and _bare(old), _bare(new))
    if old and new and hints is not None and all(e.is_dir and not e.opaque for e in hints):
        for name in {name for each in hints for name in each.children}:
            inner = [each.children[name] for each in hints if name in each.children]
            pair = old.children.get(name), new.children.get(name)
            yield from steps_between(*pair, inner, path + b"/" + name)
        return
    before, after = (dict(each.children.items()) if each else {} for each in (old, new))
    for name in before | after:
        yield from steps_between(before.get(name), after.get(name), None, path + b"/" + name)
    if new is None:
        yield Step(path, _bare(either), None)


def in_order_of_writing(steps: Iterable[Step]) -> list[Step]:
    """Put files last and oldest first, so that a marker such as DONE follows what it stands for."""
    return sorted(steps, key=lambda e: -1 if e.new is None or e.new.is_dir else e.new.mtime_ns)


def update_of(steps: Iterable[Step], seen: Tree, upper: Tree) -> Node:
    """Return steps that were taken as an update of the writable layer (``saving/updates.py``)."""

    def on_the_way(node: Node | None, path: bytes) -> Node:
        is_opaque = (own := upper.lookup(path)) is not None and own.opaque
        return _bare(node or directory()).replace(implicit=True, opaque=is_opaque)

    root = on_the_way(seen.root, b"")
    for step in steps:
        *above, name = split(step.path)
        parent, path = root, b""
        for each in above:
            path += b"/" + each
            if each not in parent.children:
                parent.children[each] = on_the_way(seen.lookup(path), path)
            parent = parent.children[each]
        if step.new is None or not step.new.is_dir:
            parent.children[name] = step.new or whiteout()
        elif step.old is None:
            parent.children[name] = _bare(step.new).replace(opaque=True)
        else:
            parent.children[name] = on_the_way(step.new, step.path)
    return root


def hint_of(steps: Iterable[Step]) -> Node:
    """Return a layer that names the paths of these steps."""
    root = directory()
    for step in steps:
        parent = root
        for name in split(step.path):
            parent = parent.children.setdefault(name, directory())
    return root


def _bare(node: Node) -> Node:
    return node.replace(children={}, packed=None)
