"""Finds the files of a project that a step may have judged by their times alone.

``make`` does not open a source whose product is up to date, and the kernel reports no ``stat``.
An edit of that source must still run the step again, so the rules that it has read are searched.
"""

from __future__ import annotations

import fnmatch
import os
import re
from pathlib import Path
from typing import Sequence

MAKEFILE = re.compile(r"(?i)(^|/)(gnu)?makefile(\.\w+)?$|\.(mk|make|d|ninja)$")
_TIME_TEST = re.compile(r"\s-(nt|ot|newer)\s|\bgetmtime\b|\bst_mtime")
_SCRIPT_SUFFIXES = (".sh", ".bash", ".py")
_WORD = re.compile(r"[\w.+*%?-]+")
_RULE_HEAD = re.compile(r"(?m)^([^:=\n]+):(?!:?=)")
_COMPILED = (b"\x7fELF", b"!<arch>", b"\xcf\xfa\xed\xfe")
"""Linux's programs and object files, static libraries, and those of macOS begin like this."""
_BUILT_IN_SOURCES = (".c", ".cc", ".cpp", ".C", ".f", ".F", ".s", ".S", ".l", ".y")


def compared_files(source: Path, files: Sequence[str], read: Sequence[str]) -> list[str]:
    """Return the unread files that rules name, by their own name or by a pattern."""
    words = {word for path in read for word in _WORD.findall(_rules_in(source / path))}
    if not words:
        return []
    # A bare wildcard would match everything, and ``$*`` is one of make's variables.
    patterns = [word.replace("%", "*") for word in words if re.search(r"[*%?].*\w", word)]
    # These are the second halves of ``$(NAME).c`` and of suffix rules such as ``.c.o``.
    suffixes = {part for word in words if word[0] == "." for part in word.split(".")[1:]}
    # The built-in rules make ``tool`` of ``tool.c``, and ``a.o`` of ``a.c``.
    stems = {_stem(word) for word in words if word.endswith(".o") or "." not in word}

    def is_named(name: str) -> bool:
        suffix = os.path.splitext(name)[1]
        if name in words or (suffix and suffix[1:] in suffixes):
            return True
        if suffix in _BUILT_IN_SOURCES and _stem(name) in stems:
            return True
        return any(fnmatch.fnmatchcase(name, pattern) for pattern in patterns)

    known = set(read)
    return [path for path in files if path not in known and is_named(os.path.basename(path))]


def possible_products(source: Path, files: Sequence[str]) -> list[str]:
    """Return those of a step's files that its makefiles may have taken to be up to date.

    Such a file is the target of a rule, or is compiled, since a variable may name the target.
    """
    makefiles = [source / path for path in files if MAKEFILE.search(path)]
    heads = [head for each in makefiles for head in _RULE_HEAD.findall(_rules_in(each))]
    words = {word for head in heads for word in _WORD.findall(head)}
    patterns = [word.replace("%", "*") for word in words if re.search(r"%.*\w|\w.*%", word)]

    def is_product(path: str) -> bool:
        name = os.path.basename(path)
        if name in words or any(fnmatch.fnmatchcase(name, each) for each in patterns):
            return True
        with (source / path).open("rb") as file:
            return file.read(8).startswith(_COMPILED)

    return list(filter(is_product, files)) if makefiles else []


def _rules_in(path: Path) -> str:
    """Return the text of a makefile without its commands, or that of a script which tests times."""
    is_makefile = MAKEFILE.search(path.name) is not None
    if not (is_makefile or path.suffix in _SCRIPT_SUFFIXES):
        return ""
    text = path.read_text(errors="replace").replace("\\\n", " ")
    if is_makefile:
        return re.sub(r"(?m)^\t.*|#.*", "", text)
    return text if _TIME_TEST.search(text) else ""


def _stem(name: str) -> str:
    return os.path.splitext(name)[0]
