"""Finds the password in an address such as ``https://name:PASSWORD@host``, or a token alone.

A token in a query counts if it opens a package. Other links must stay whole, because people copy
them from their logs, as they do with Jupyter's.
"""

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
_WITH_QUERY = re.compile(
    rb"://(?P<path>[^\x00-\x20\x7f\"'<>?#]{1,2000})\?[^\x00-\x20\x7f\"'<>#;,\\]*"
)
_PACKAGE = re.compile(rb"(?:\.whl|-\d+\.\d[^/]*\.(?:tar\.gz|zip))$")
_PARAMETER = re.compile(
    rb"(?i)(?<=[?&])(?P<name>[\w-]{0,40}(?:token|key|sig|signature|secret|password))=(?P<value>[^&)]{8,})"
)
_OF_GITLAB = (b"private_token", b"job_token")
"""GitLab's query parameters for tokens, which also open other things than this address."""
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
    """The address from ``://`` to the end of its host's name, or the parameter of a query."""
    bare: bytes
    """The same without the credentials."""

    @property
    def blanked(self) -> bytes:
        """The text at its full length, with stars in place of the credentials."""
        count = len(self.text) - len(self.bare)
        if not self.text.startswith(b"://"):
            return self.bare + b"*" * count
        return b"://" + b"*" * (count - 1) + b"@" + self.bare[len(b"://") :]


def logins_in(data: bytes) -> Iterator[Login]:
    """Yield the credentials of all addresses. A reference such as ``${TOKEN}`` is none."""
    # These tests are much faster than the patterns, and most output has no address.
    if b"@" in data:
        yield from _before_hosts(data)
    if b"?" in data and b"://" in data:
        yield from _in_queries(data)


def _in_queries(data: bytes) -> Iterator[Login]:
    for address in _WITH_QUERY.finditer(data):
        for found in _PARAMETER.finditer(data, address.end("path"), address.end()):
            counts = found["name"] in _OF_GITLAB or _PACKAGE.search(address["path"])
            if counts and not _PLACEHOLDER.fullmatch(found["value"]):
                yield Login(*found.span("value"), found["value"], found[0], found["name"] + b"=")


def _before_hosts(data: bytes) -> Iterator[Login]:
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
    for login in sorted(logins_in(data), reverse=True):
        data = data[: login.start] + HIDDEN.encode() + data[login.end :]
    return data.decode(errors="surrogatepass")
