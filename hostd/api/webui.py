"""Serves the web UI: the files of ``ui/``, as they are, from memory.

Assets have the digest of all of them in their path: browsers keep them for ever, and an upgrade is
seen at once. Every path that is no route answers with the page itself, which finds its way by the
address (History API).
"""

from __future__ import annotations

import gzip
import hashlib
import mimetypes
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from aiohttp import web

from hostd.errors import NotFoundError

PACKAGE = Path(__file__).resolve().parent.parent
FOLDERS = (PACKAGE / "ui", PACKAGE.parent / "ui")
"""Where a wheel has the files, and where a checkout has them."""
COMPRESSED = frozenset({".js", ".css", ".html", ".svg", ".md"})

POLICY = "; ".join(
    (
        "default-src 'self'",
        "connect-src 'self'",
        "img-src 'self' data:",
        # Sizes and colours of charts and bars are style attributes.
        "style-src 'self' 'unsafe-inline'",
        "frame-ancestors 'none'",
        "base-uri 'none'",
        "form-action 'self'",
    )
)
HEADERS = {
    "Content-Security-Policy": POLICY,
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Opener-Policy": "same-origin",
}


@dataclass(frozen=True, slots=True)
class Asset:
    """One file, ready to be sent."""

    content: bytes
    compressed: bytes | None
    media: str


class Assets:
    """All files of the UI; read once."""

    def __init__(self, folder: Path) -> None:
        files = sorted(path for path in folder.rglob("*") if path.is_file())
        contents = {path.relative_to(folder).as_posix(): path.read_bytes() for path in files}
        digest = hashlib.sha256()
        for name, content in contents.items():
            digest.update(f"{name}\0{len(content)}\0".encode() + content)
        self.version = digest.hexdigest()[:12]
        page = contents.pop("index.html").replace(b"/ui/VERSION/", f"/ui/{self.version}/".encode())
        self.page = _asset("index.html", page)
        self.workspace_page = _asset("index.html", page.replace(b"/app.js", b"/workspace.js"))
        self.files = {name: _asset(name, content) for name, content in contents.items()}


def _asset(name: str, content: bytes) -> Asset:
    media = mimetypes.guess_type(name)[0] or "application/octet-stream"
    small = gzip.compress(content, 9, mtime=0) if Path(name).suffix in COMPRESSED else None
    return Asset(content, small, media)


@cache
def assets() -> Assets:
    """The files of this installation.

    Raises:
        NotFoundError: it has none.
    """
    for folder in FOLDERS:
        if (folder / "index.html").is_file():
            return Assets(folder)
    raise NotFoundError("this installation has no web UI", hint="install hostd from its wheel")


def _send(request: web.BaseRequest, asset: Asset, cached: str) -> web.Response:
    headers = {**HEADERS, "Cache-Control": cached, "Vary": "Accept-Encoding"}
    body = asset.content
    if asset.compressed and "gzip" in request.headers.get("Accept-Encoding", ""):
        headers["Content-Encoding"], body = "gzip", asset.compressed
    return web.Response(
        body=body,
        headers=headers,
        content_type=asset.media,
        charset="utf-8" if asset.compressed else None,
    )


async def show_asset(request: web.Request) -> web.Response:
    """GET /ui/{version}/{path}: a file of the UI; another version's path finds today's file."""
    return asset_response(request, request.match_info["version"], request.match_info["path"])


def asset_response(request: web.BaseRequest, version: str, path: str) -> web.Response:
    """Return a file of the UI.

    Raises:
        NotFoundError: it has no such file.
    """
    found = assets().files.get(path)
    if found is None:
        raise NotFoundError(f"the web UI has no file {path}")
    is_current = version == assets().version
    return _send(
        request, found, "public, max-age=31536000, immutable" if is_current else "no-store"
    )


def workspace_page(request: web.BaseRequest) -> web.Response:
    """Return the page that the site of a workspace shows before and beside its tools."""
    return _send(request, assets().workspace_page, "no-store")


async def show_page(request: web.Request) -> web.Response:
    """GET of any other path: the page, which reads the address itself."""
    if request.path.startswith("/api/"):
        raise NotFoundError(f"no route {request.method} {request.path}")
    return _send(request, assets().page, "no-cache")
