"""Finds the passwords in the addresses of a step, also those that a variable supplies. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping

from hostd.shared.addresses import logins_in

_VARIABLE = re.compile(r"""["']?\$(?:(\w+)|\{(\w+)\})["']?""")


def passwords_in(texts: Iterable[str], variables: Mapping[str, str]) -> tuple[str, ...]:
    """Return the passwords in a step's texts and in its variables, in order."""

    def value_of(found: re.Match[str]) -> str:
        return variables.get(found[1] or found[2], found[0])

    passwords: set[str] = set()
    for text in (*texts, *variables.values()):
        if "://" in text:
            data = _VARIABLE.sub(value_of, text).encode(errors="replace")
            passwords.update(each.decode(errors="replace") for each in passwords_of(data))
    return tuple(sorted(passwords))


def passwords_of(data: bytes) -> Iterator[bytes]:
    """Yield the passwords of addresses. A default such as ``guest:guest`` protects nothing."""
    for login in logins_in(data):
        if not login.text.startswith(b"://%s:%s@" % (login.password, login.password)):
            yield login.password
