"""Makes a build's image without the passwords that its steps have used in addresses.

This happens after the last step, because one step often prepares the address for the next, as
``ENV PIP_INDEX_URL`` and a copied ``requirements.txt`` do. The cached layers keep the passwords.
Only a recipe that has them leads to those layers, and the image does not descend from them.
"""

from __future__ import annotations

import asyncio
import os
import re
import stat
from collections.abc import Callable, Iterator, Sequence

import msgspec
from blake3 import blake3

from hostd.build.copying import Source
from hostd.build.credentials import FILE_BYTES_MAX, Credentials, is_of_package
from hostd.build.layers import Layers
from hostd.build.passwords.finding import passwords_of
from hostd.build.steps import PlannedStep, RunWork
from hostd.fs import Node, Tree
from hostd.fs.versions.compare import changed_files
from hostd.ids import ImageId
from hostd.model import ImageConfig

NAMED_MAX = 5
_OF_INSTALLER = re.compile(
    rb"(?:^|/)(?:[^/]*(?:requirements|constraints)[^/]*(?:/[^/]+)?\.(?:txt|in)|environment\.ya?ml"
    rb"|(?:pyproject|uv|pixi|pylock)\.toml|(?:uv|poetry|pixi|Pipfile)\.lock|Pipfile|pip\.conf"
    rb"|\.condarc|\.npmrc|package(?:-lock)?\.json|direct_url\.json"
    rb"|\.git/config|\.gitconfig|\.gitmodules|\.git-credentials)\Z"
)
"""An address in such a file is for fetching packages or code, which the build has done."""


async def without_passwords(
    layers: Layers,
    image: ImageId,
    base: ImageId | None,
    steps: Sequence[PlannedStep],
    say: Callable[[str], None],
) -> ImageId:
    """Return the image that a build ends in, which is the given one if that has no password.

    Args:
        base: the image that the build began with. Its files are not searched.
        steps: those of all stages.
        say: takes a line for the build's log.

    Raises:
        ImageBuildError: a file has one of the recipe's passwords outside of an address.
    """
    passwords = sorted({each for step in steps for each in step.passwords})
    if image == base or not (passwords or any(map(_brings_installers_files, steps))):
        return image
    key = blake3(msgspec.json.encode(["hostd without passwords", image, passwords])).hexdigest()
    if (known := await layers.find(key)) is not None:
        return known
    credentials = Credentials()
    credentials.add_passwords(each.encode() for each in passwords)
    for each in passwords:
        credentials.add("password", each.encode(), "the password of an address")
    tree, config = await layers.tree(image), await layers.config(image)
    below = (await layers.tree(base)).root if base is not None else None
    listed = await asyncio.to_thread(lambda: list(_new_files_of_installers(below, tree.root)))
    await layers.fetch_files(listed)
    for node in listed:
        credentials.add_passwords(passwords_of(await asyncio.to_thread(layers.content, node)))
    changed: dict[bytes, Node] = {}
    if not credentials.is_empty:
        files = await asyncio.to_thread(lambda: dict(_new_files(below, tree.root)))
        await layers.fetch_files(files.values())
        changed = await asyncio.to_thread(_cleaned_files, layers, files, credentials)
    cleaned = _cleaned_config(config, credentials)
    if not changed and cleaned == config:
        await layers.note(image, [key])
        return image
    places = [name for name, value in config.env.items() if cleaned.env.get(name) != value]
    places += [path.decode(errors="replace") for path in changed]
    named = ", ".join(places[:NAMED_MAX]) + (" and more" if places[NAMED_MAX:] else "")
    say(
        f"hostd: the image keeps no password of an address ({named or 'its configuration'});"
        " work that needs one gets it from a secret"
    )
    root = tree.root
    for path, node in changed.items():
        root = _with_file(root, path.strip(b"/").split(b"/"), node)
    return await layers.save(Tree(root), cleaned, [key], parent=base)


def _brings_installers_files(step: PlannedStep) -> bool:
    if isinstance(step.work, RunWork) and step.work.is_project:
        return True
    return any(
        _OF_INSTALLER.search(os.fsencode(entry.path or source.name))
        for source in step.sources
        if isinstance(source, Source)
        for entry in source.entries
    )


def _new_files_of_installers(below: Node | None, root: Node) -> Iterator[Node]:
    """Yield the new files in which an installer may have left an address.

    Every build of a project comes here, so the many files of its packages get only a glance.
    """
    directories = [(b"", below, root)]
    for path, old, new in directories:
        in_package = is_of_package(path + b"/")
        for name, child in new.children.items():
            if in_package and not child.children and name != b"direct_url.json":
                continue
            before, at = old and old.children.get(name), path + b"/" + name
            if child is before:
                continue
            if child.children:
                directories.append((at, before, child))
            elif _OF_INSTALLER.search(at) and not is_of_package(at):
                yield from (node for _, node in _new_files(before, child, at))


def _new_files(below: Node | None, root: Node, top: bytes = b"") -> Iterator[tuple[bytes, Node]]:
    for path, _, node in changed_files(below, root, top):
        if node is not None and stat.S_ISREG(node.mode) and node.size <= FILE_BYTES_MAX:
            yield path, node


def _cleaned_files(
    layers: Layers, files: dict[bytes, Node], credentials: Credentials
) -> dict[bytes, Node]:
    changed = {}
    for path, node in files.items():
        data = layers.content(node)
        if (cleaned := credentials.cleaned(data, path)) != data:
            changed[path] = layers.with_content(node, cleaned)
    return changed


def _cleaned_config(config: ImageConfig, credentials: Credentials) -> ImageConfig:
    """A variable that has nothing but the password, as ``ENV TOKEN=…`` has, is left out."""
    text = credentials.without_logins(msgspec.json.encode(config))
    config = msgspec.json.decode(text, type=ImageConfig)
    env = {k: v for k, v in config.env.items() if not credentials.description_in(v.encode())}
    return msgspec.structs.replace(config, env=env)


def _with_file(parent: Node, names: Sequence[bytes], file: Node) -> Node:
    name, *rest = names
    child = _with_file(parent.children[name], rest, file) if rest else file
    return parent.replace(children={**parent.children, name: child})
