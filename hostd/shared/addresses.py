"""Finds the password in an address such as ``https://name:PASSWORD@host``, or a token alone."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

HIDDEN = "(hidden)"
"""This text is shown in place of a confidential one."""

_LOGIN = re.compile(
    rb"://(?P<user>[^\x00-\x20\x7f/:\"<>?#,]*)"
    # In http://host:80?to=ada@lab, the colon begins a port.
    rb"(?::(?!\d{1,5}[?#,;&|'])(?P<password>[^\x00-\x20\x7f/\"<>]*))?"
    rb"@(?!sha256:)(?P<host>[\w.\[${-]+)"
)
_PLACEHOLDER = re.compile(rb"\$\w+|\$?\{[^{}]*\}+|\$\(.*\)|%\(?\w*\)?s|\*+|\(hidden\)")
_TOKEN = re.compile(rb"[\w.%=+~-]{16,}|(?=.*\d)[\w.%=+~-]{8,}")
_NO_PASSWORD = (None, b"", b"x-oauth-basic")
_TAKE_TOKENS = (b"http", b"https", b"git")
"""The schemes in which a name without a password may be a token. With ssh it is an account."""


class Login(NamedTuple):
    """The credentials in an address."""

    start: int
    end: int
    """The confidential part lies between these offsets."""
    password: bytes
    """The confidential part, as it is written."""
    text: bytes
    """The address from ``://`` to the end of its host's name."""
    bare: bytes
    """The same without the credentials."""


def logins_in(data: bytes) -> Iterator[Login]:
    """Yield the credentials of all addresses. A reference such as ``${TOKEN}`` is none."""
    if b"@" not in data:  # This is much faster than the pattern, and most output has no address.
        return
    for found in _LOGIN.finditer(data):
        part = "password"
        if found["password"] in _NO_PASSWORD:
            part = "user"
            takes_token = data.endswith(_TAKE_TOKENS, 0, found.start())
            if not (takes_token and _TOKEN.fullmatch(found["user"])):
                continue
        if not _PLACEHOLDER.fullmatch(found[part]):
            start, end = found.span(part)
            yield Login(start, end, found[part], found[0], b"://" + found["host"])


def hide_passwords(text: str) -> str:
    """Return a text in which no address shows its password."""
    data = text.encode(errors="surrogatepass")
    for login in reversed(list(logins_in(data))):
        data = data[: login.start] + HIDDEN.encode() + data[login.end :]
    return data.decode(errors="surrogatepass")
