"""What this user's Docker configuration has for the registries that images name."""

from __future__ import annotations

import os
import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence
    from typing import Any

_BASES = re.compile(r"(?im)^\s*FROM\s+(?:--\S+\s+)*(\S+)|--from=(\S+)|[,=]from=([^\s,]+)")
_STAGE = re.compile(r"(?im)^\s*FROM\s.*\sAS\s+(\S+)")
_ARGUMENT = re.compile(r"(?im)^\s*ARG\s+(\w+)=(\S+)")
_VARIABLE = re.compile(r"\$\{(\w+)\}|\$(\w+)")
_IN_NO_REGISTRY = re.compile(
    r"scratch|debian_slim|debian:(bookworm|bookworm-slim|12-slim)|im-[0-9a-z]+|\d+"
)


def registry_auth(references: Iterable[str]) -> dict[str, str]:
    """``user:password`` by registry, for those that are named and known here.

    Names without a registry get Docker Hub's entry, which the daemon shows to no other registry.
    """
    remote = [each for each in references if not _IN_NO_REGISTRY.fullmatch(each)]
    if not remote:
        return {}
    from hostd.dockerconfig import HUB, credentials, split_registry

    found = {}
    for registry in {split_registry(reference)[0] or HUB for reference in remote}:
        known = credentials(registry, os.environ, os.path.expanduser("~"))
        if known is not None:
            found[registry] = ":".join(known)
    return found


def references_of(steps: Sequence[dict[str, Any]]) -> list[str]:
    """The images that a recipe names."""
    found = [step["image"] for step in steps if step["op"] == "from"]
    for step in steps:
        if step["op"] == "dockerfile":
            found += _named_in(step["text"], step.get("build_args") or {})
    return found


def _named_in(dockerfile: str, build_args: Mapping[str, str]) -> list[str]:
    """The images that a Dockerfile names, as far as plain variables tell."""
    values = {**dict(reversed(_ARGUMENT.findall(dockerfile))), **build_args}
    stages = {name.lower() for name in _STAGE.findall(dockerfile)}
    names = [
        re.sub("[\"']", "", _VARIABLE.sub(lambda m: values.get(m[1] or m[2], ""), "".join(words)))
        for words in _BASES.findall(dockerfile)
    ]
    return [name for name in names if name and name.lower() not in stages]
