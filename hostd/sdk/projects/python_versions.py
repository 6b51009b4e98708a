"""Chooses the Python of an image from what a project declares."""

from __future__ import annotations

import os
import re
from typing import NamedTuple

from hostd.errors import InvalidError
from hostd.runner import libraries
from hostd.sdk.projects.finding import Choice, inline_metadata, upwards
from hostd.sdk.projects.packages import Package, text_of

DEBIAN = (3, 11, 2)
"""The Python of the base image."""
_MINORS = (11, 12, 10, 13, 9, 14, 8, 7, 6, *range(15, 30))
"""The nearest to Debian's comes first, because the newest Python often lacks wheels."""
_NEWEST_PATCH = 99
_CLAUSE = re.compile(r"(===?|!=|<=?|>=?|~=?|\^)?\s*(\d+(?:\.\d+){0,2})(\.\*)?\w*")


class Wanted(NamedTuple):
    """A Python other than Debian's, and the declaration that asks for it."""

    version: str
    source: str


def allows(specifier: str, version: tuple[int, ...]) -> bool:
    """Return whether a version fits a specifier of PEP 440 or of Poetry.

    Raises:
        InvalidError: the specifier is neither.
    """
    if not specifier:
        return True
    # Most projects state only this bound, and need not wait for the import of packaging (ADR 6).
    if lowest := re.fullmatch(r">= *([0-9]+(?:\.[0-9]+){0,2})", specifier):
        return version >= tuple(map(int, lowest[1].split(".")))
    specifiers = libraries.load("packaging.specifiers")
    for alternative in re.split(r"\|+", specifier):
        clauses = ",".join(_as_pep_440(*clause) for clause in _CLAUSE.findall(alternative))
        try:
            if specifiers.SpecifierSet(clauses).contains(".".join(map(str, version))):
                return True
        except specifiers.InvalidSpecifier:
            raise InvalidError(
                f"requires-python {specifier:.80} is not a valid specifier"
            ) from None
    return False


def _as_pep_440(operator: str, version: str, star: str) -> str:
    """Translate Poetry's ``^``, ``~`` and bare versions, and the ``>=3.8.*`` of old projects."""
    if operator in ("^", "~"):
        fixed = version.split(".")[: 1 if operator == "^" else 2]
        return f">={version},=={'.'.join(fixed)}.*"
    if operator not in ("", "==", "!="):
        star = ""
    return f"{operator or '=='}{version}{star}"


def required(choice: Choice) -> str:
    """Return the specifier of the Pythons that a project or a script supports."""
    if choice.tool != "script":
        return Package(choice.directory).requires_python
    metadata = inline_metadata(text_of(choice.files[0]))
    found = re.search(r"""(?m)^requires-python\s*=\s*["'](.*?)["']""", metadata)
    return found[1] if found else ""


def pinned(directory: str) -> str:
    """Return the first entry of the nearest ``.python-version``, without a prefix of CPython."""
    paths = (os.path.join(each, ".python-version") for each in upwards(directory))
    words = re.sub("#.*", "", text_of(next(filter(os.path.isfile, paths), ""))).split()
    return re.sub(r"^c?python[-@]?(3[\d.]*t?).*|^(3[\d.]*)/.*", r"\1\2", words[0]) if words else ""


def is_version(text: str) -> bool:
    """Return whether a text is a version such as 3.12, 3.12.4 or 3.14t."""
    return bool(re.fullmatch(r"3\.[0-9]{1,2}(\.[0-9]{1,2})?t?", text))


def fits(specifier: str, text: str) -> bool:
    """Return whether the Python that is installed for a version's text fits a specifier."""
    parts = tuple(map(int, text.rstrip("t").split(".")))
    return allows(specifier, DEBIAN if text == "3.11" else (*parts, _NEWEST_PATCH)[:3])


def wanted(specifier: str, pin: str = "") -> Wanted | None:
    """Return the Python to install, or None if Debian's will do.

    Raises:
        InvalidError: no Python 3 fits the specifier.
    """
    if is_version(pin) and fits(specifier, pin):
        return None if pin in ("3.11", "3.11.2") else Wanted(pin, ".python-version")
    if allows(specifier, DEBIAN):
        return None
    named = [(*map(int, text.split(".")), 0, 0)[:3] for _, text, _ in _CLAUSE.findall(specifier)]
    for version in (*((3, minor, _NEWEST_PATCH) for minor in _MINORS), *named):
        if version[0] == 3 and allows(specifier, version):
            text = ".".join(map(str, version)).removesuffix(f".{_NEWEST_PATCH}")
            return Wanted(text, f"requires-python {specifier}")
    raise InvalidError(f"no Python 3 fits the project's requires-python {specifier:.80}")
