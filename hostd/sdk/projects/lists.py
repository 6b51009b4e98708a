"""Finds the lines of pip's and conda's lists that refer to the user's own machine or packages."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from urllib.parse import quote, unquote

from hostd.errors import InvalidError
from hostd.runner.project.locks import normalized
from hostd.sdk.platform.files import shown_path
from hostd.sdk.projects import environment_files
from hostd.sdk.projects.environment_files import Dependency
from hostd.sdk.projects.packages import name_in, text_of

_YAML_SUFFIXES = (".yml", ".yaml")
_INCLUDE = re.compile(r"(?:-[rc]\s*|--(?:requirement|constraint)[=\s]+)(?:file:)?([^:]+)")
_PATH = re.compile(
    r"(?P<flag>(?:-[ef]|--editable|--find-links)[=\s]*|[\w.\[\],-]+\s*@\s*)?[\"']?"
    r"(?P<scheme>file:(?://)?)?(?P<path>[^-:@\s][^:@;#\[\"']*?)[\"']?\s*(?:[\[;#].*)?"
)


def pip_lines(path: str) -> Iterator[tuple[int, str]]:
    """Yield the index and the text of each line for pip, in a YAML file those below ``pip:``."""
    if path.endswith(_YAML_SUFFIXES):
        entries = environment_files.dependencies(text_of(path), path)
        yield from ((each.line_index, each.text) for each in entries if each.is_for_pip)
        return
    for index, whole in enumerate(text_of(path).split("\n")):
        if line := re.sub(r"(^|\s)#.*", "", whole).strip():
            yield index, line


def conda_names(path: str) -> dict[Dependency, str]:
    """Return the packages of an environment file that name no channel, by their entries."""
    found = {}
    for entry in environment_files.dependencies(text_of(path), path):
        if not entry.is_for_pip and (name := re.fullmatch(r"([\w.-]+)[^:]*", entry.text)):
            found[entry] = normalized(name[1])
    return found


def list_files(path: str) -> list[str]:
    """Return a list and the lists that it includes.

    Raises:
        InvalidError: an included file is missing.
    """
    found = [path]
    for each in found:
        for index, line in pip_lines(each):
            if (include := _INCLUDE.fullmatch(line)) is None:
                continue
            named = include[1].strip("'\"")
            inner = os.path.normpath(os.path.join(os.path.dirname(each), named))
            if os.path.isfile(inner):
                found += [] if inner in found else [inner]
            elif not named.startswith("/"):  # Otherwise the image may have it.
                raise InvalidError(f"{_place(each, index)}: {named} is not there")
    return found


def all_lines(path: str) -> list[str]:
    """Return pip's lines of a list and of those that it includes."""
    return [line for each in list_files(path) for _, line in pip_lines(each)]


def local_path(line: str, start: str) -> str | None:
    """Return the file or directory of this machine that a requirement names."""
    if (found := _PATH.fullmatch(line)) is None:
        return None
    named = unquote(found["path"]) if found["scheme"] else found["path"]
    path = os.path.normpath(os.path.join(start, named))
    if named.startswith("/"):  # pip freeze writes these. Other absolute paths are the image's.
        return path if f"{path}/".startswith(f"{start}/") else None
    is_path = found["flag"] or found["scheme"] or "/" in named or named.endswith((".whl", ".gz"))
    return path if named.startswith(".") or (is_path and os.path.exists(path)) else None


def local_paths(path: str, start: str) -> Iterator[tuple[str, str]]:
    """Yield each line that names a local package, as it reads in a message, and that path."""
    for each in list_files(path):
        for index, line in pip_lines(each):
            found = local_path(line, start)
            # pip passes over a directory of wheels that does not exist.
            if found and (os.path.exists(found) or not line.startswith(("-f", "--find"))):
                yield f"{_place(each, index)}: {line}", found


def addressed_name(line: str) -> str:
    """Return the name of a requirement that says itself where it comes from."""
    found = re.match(r"([\w.-]+)(?:\[.*])?\s*@", line) or re.search(r"#egg=([\w.-]+)", line)
    found = found or re.search(r"git\+\S*?/([\w.-]+?)(?:\.git)?(?:@[^/]+)?$", line)
    return normalized(found[1]) if found else ""


def for_container(line: str, root: str, remote: str, own: Mapping[str, str]) -> str:
    """Return a requirement with the project's copy in place of its name or its local path."""
    name = name_in(line) or (addressed_name(line) if "git+" in line else "")
    if name in own and not line.endswith("\\"):
        extras = re.search(r"\[[^]]*]", line)
        marker = line.partition(";")[2]
        address = "file://" + quote(f"{remote}/{own[name]}".removesuffix("/."))
        return f"{name}{extras[0] if extras else ''} @ {address}{marker and f' ;{marker}'}"
    roots = f"{re.escape(root)}|{re.escape(quote(root))}"
    return re.sub(rf"(^|\s|file://)(?:{roots})(?![\w.-])", rf"\g<1>{remote}", line)


def text_for_container(path: str, root: str, remote: str, own: Mapping[str, str]) -> str:
    """Return a whole list with each of pip's lines as ``for_container`` writes it."""
    text, name = text_of(path), os.path.basename(path)

    def rewritten(line: str) -> str:
        new = for_container(line, root, remote, own)
        if new != line and name_in(new.partition("@")[0]) in own and "constraint" not in name:
            # pip takes an editable and a plain requirement of one directory for a conflict.
            new = re.sub(r"^[\w.-]+(\[.*])? @ file://([\w./-]+)$", r"-e \2\1", new)
        return re.sub(r"^\./?(\[.*])?$", r"-e .\1", new)

    if not path.endswith(_YAML_SUFFIXES):
        lines = text.split("\n")
        for index, line in pip_lines(path):
            lines[index] = lines[index].replace(line, rewritten(line), 1)
        return "\n".join(lines)
    entries = environment_files.dependencies(text, path)
    changes = {entry: rewritten(entry.text) for entry in entries if entry.is_for_pip}
    # The copy of an own package is installed afterwards, which needs a Python in the prefix.
    changes.update({entry: "pip" for entry, package in conda_names(path).items() if package in own})
    return environment_files.replaced(text, changes)


def _place(path: str, index: int) -> str:
    return f"{shown_path(path)}, line {index + 1}"
