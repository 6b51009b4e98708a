"""Finds out which file an address gives at present."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import http.client
import netrc
import os
import re
import tempfile
import urllib.error
import urllib.request
from email.utils import parsedate_to_datetime
from urllib.parse import unquote, urljoin, urlsplit

from hostd.runner.pins import declared, notes
from hostd.runner.pins.notes import SourceError
from hostd.shared.package_sources import Source, in_list

SILENCE_S = 30.0
LARGE_BYTES = 16 << 20
"""A smaller file is fetched each time. For a larger one, the server's headers are believed."""
_SETTLED_S = 60.0
"""A younger file may change again without getting another date (RFC 9110, 8.8.2.2)."""
_LIST_BYTES_MAX = 4 << 20
_INDEXES = ("PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL", "UV_INDEX_URL", "UV_DEFAULT_INDEX")


def present(address: str) -> tuple[str, list[Source]]:
    """Return the SHA-256 of a file, and the sources that it declares if it is a wheel or a list.

    Raises:
        SourceError: the file cannot be fetched.
    """
    try:
        with urllib.request.urlopen(_request(address), timeout=SILENCE_S) as answer:
            marks, noted = _marks(answer.headers), notes.read(address)
            if marks and noted and noted["marks"] == marks:
                return noted["sha256"], [Source(*each) for each in noted["sources"]]
            sha256, sources = _read(answer, address)
    except urllib.error.HTTPError as error:
        error.close()
        raise SourceError(str(error)) from None
    except (OSError, ValueError, http.client.HTTPException) as error:
        # The text of an invalid address would repeat it, with its token.
        is_invalid = isinstance(error, (ValueError, http.client.InvalidURL))
        is_plain = isinstance(error, OSError) or not is_invalid
        raise SourceError(str(error) if is_plain else "the address is not valid") from None
    if marks:
        notes.write(address, {"marks": marks, "sha256": sha256, "sources": sources})
    return sha256, sources


def _read(answer: http.client.HTTPResponse, address: str) -> tuple[str, list[Source]]:
    hasher = hashlib.sha256()
    with tempfile.TemporaryFile(dir=notes.CACHE if notes.CACHE.is_dir() else None) as file:
        for piece in iter(lambda: answer.read(1 << 20), b""):
            hasher.update(piece)
            file.write(piece)
        if answer.length:
            raise SourceError("the server has sent only a part of the file")
        file.seek(0)
        head = file.read(_LIST_BYTES_MAX)
        if len(head) < _LIST_BYTES_MAX and b"\0" not in head:
            return hasher.hexdigest(), _in_list(head.decode("utf-8-sig", "replace"), address)
        return hasher.hexdigest(), declared.in_wheel(file)


def _in_list(text: str, address: str) -> list[Source]:
    """Return the sources of a list, with the lists that it includes from its own server."""
    names = re.findall(
        r"(?m)^\s*(?:-[rc]\s*|--(?:requirement|constraint)[=\s]+)([^\s:]+)(?!\S)", text
    )
    return [*in_list(text), *(Source(urljoin(address, each)) for each in names)]


def _marks(headers: http.client.HTTPMessage) -> list[str]:
    """Return the headers that change with a large file, or nothing if they cannot be trusted."""
    size, tag, date = (headers.get(e, "") for e in ("Content-Length", "ETag", "Last-Modified"))
    if not (size.isdigit() and int(size) >= LARGE_BYTES and (tag or date)):
        return []
    try:
        if date:
            age = parsedate_to_datetime(headers.get("Date", "")) - parsedate_to_datetime(date)
            if age.total_seconds() < _SETTLED_S:
                return []
    except (TypeError, ValueError):
        return []
    return [size, tag, date]


def _request(address: str) -> urllib.request.Request:
    parts = urlsplit(address)
    bare = parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl()
    headers = {"Cache-Control": "no-cache", "User-Agent": "hostd"}
    request = urllib.request.Request(bare, headers=headers)
    if login := _login(address):
        # A redirect may lead to another server, which must not get the login.
        value = f"Basic {base64.b64encode(login.encode()).decode()}"
        request.add_unredirected_header("Authorization", value)
    return request


def _login(address: str) -> str:
    """Return the login as pip finds it: in the address, in an index of its server, or in netrc."""
    wanted = urlsplit(address)
    indexes = [each for name in _INDEXES for each in os.environ.get(name, "").split()]
    for each in (wanted, *map(urlsplit, indexes)):
        is_same = (each.scheme, each.hostname, each.port) == (
            wanted.scheme,
            wanted.hostname,
            wanted.port,
        )
        if is_same and each.username:
            return f"{unquote(each.username)}:{unquote(each.password or '')}"
    with contextlib.suppress(OSError, netrc.NetrcParseError):
        if found := netrc.netrc(os.environ.get("NETRC")).authenticators(wanted.hostname or ""):
            return f"{found[0]}:{found[2]}"
    return ""
