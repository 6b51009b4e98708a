"""Routes for the files of a running sandbox."""

from __future__ import annotations

import asyncio
import os

from aiohttp import web

from hostd.agent.entry.files import Files
from hostd.agent.entry.watch import changes
from hostd.api.auth import owner_rules
from hostd.api.auth.admission import is_viewer
from hostd.api.auth.border import own_sandbox
from hostd.api.entrance import Entrance, its_host
from hostd.api.route import body_of, line_of, reply, route, start_lines
from hostd.errors import FileError, InvalidError
from hostd.model import FileEvent, FileInfo, FileRequest

CHUNK_BYTES = 256 * 1024
_PATH = ("path", "absolute, in the sandbox")


def absolute_path(request: web.Request) -> str:
    """The path that the request names; without one: the root."""
    path = request.query.get("path", "/")
    if not path.startswith("/") or "\0" in path:
        raise InvalidError(f"path {path!r} is not absolute")
    return path


async def _files_of(entrance: Entrance, request: web.Request) -> tuple[Files, str]:
    sandbox = await entrance.sandbox(request, request.match_info["id"])
    await sandbox.catch_up()
    if not is_viewer(request):
        sandbox.touch()
    assert sandbox.files is not None, sandbox.id
    return sandbox.files, absolute_path(request)


@route(
    "GET /sandboxes/{id}/file",
    public=False,
    on_host=its_host,
    media="application/octet-stream",
    query=(_PATH,),
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
)
async def read_file(entrance: Entrance, request: web.Request) -> web.StreamResponse:
    """Read a file of a sandbox."""
    return await send_file(request, *await _files_of(entrance, request))


async def send_file(request: web.Request, files: Files, path: str) -> web.StreamResponse:
    """The content of a regular file."""
    fd, size = await asyncio.to_thread(files.open_read, path)
    try:
        response = web.StreamResponse(headers={"Cache-Control": "no-store"})
        response.content_type = "application/octet-stream"
        response.content_length = size
        await response.prepare(request)
        while size > 0:
            piece = await asyncio.to_thread(os.read, fd, min(size, CHUNK_BYTES))
            if not piece:  # It was cut meanwhile: the client must not take this for the whole.
                raise FileError(f"{path} became shorter while it was read", path=path)
            size -= len(piece)
            await response.write(piece)
    finally:
        os.close(fd)
    return response


@route(
    "PUT /sandboxes/{id}/file",
    public=False,
    on_host=its_host,
    query=(_PATH, ("append", "1: at its end")),
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
    event="wrote a file in sandbox {}",
)
async def write_file(entrance: Entrance, request: web.Request) -> FileInfo:
    """Write a file of a sandbox."""
    files, path = await _files_of(entrance, request)
    append = request.query.get("append") == "1"
    fd = await asyncio.to_thread(files.open_write, path, append=append)
    try:
        async for piece in request.content.iter_chunked(CHUNK_BYTES):
            await asyncio.to_thread(_write, fd, piece, path)
    finally:
        os.close(fd)
    await _settle(entrance, request)
    return await asyncio.to_thread(files.info, path)


async def _settle(entrance: Entrance, request: web.Request) -> None:
    await (await entrance.sandbox(request, request.match_info["id"])).settle()


def _write(fd: int, data: bytes, path: str) -> None:
    view = memoryview(data)
    try:
        while view:
            view = view[os.write(fd, view) :]
    except OSError as error:
        text = f"{path}: {(error.strerror or '').lower()}"
        raise FileError(text, errno=error.errno, path=path) from error


@route(
    "GET /sandboxes/{id}/directory",
    public=False,
    on_host=its_host,
    query=(_PATH,),
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
)
async def list_directory(entrance: Entrance, request: web.Request) -> list[FileInfo]:
    """List a directory of a sandbox."""
    files, path = await _files_of(entrance, request)
    return await asyncio.to_thread(files.list, path)


@route(
    "GET /sandboxes/{id}/stat",
    public=False,
    on_host=its_host,
    query=(_PATH,),
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
)
async def show_file(entrance: Entrance, request: web.Request) -> FileInfo:
    """Show a file."""
    files, path = await _files_of(entrance, request)
    return await asyncio.to_thread(files.info, path)


@route(
    "POST /sandboxes/{id}/files",
    public=False,
    grows=True,
    on_host=its_host,
    request=FileRequest,
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
    event="changed files in sandbox {}",
)
async def change_files(entrance: Entrance, request: web.Request) -> web.Response:
    """Make, remove, rename."""
    files, _ = await _files_of(entrance, request)
    await asyncio.to_thread(files.change, await body_of(request, FileRequest))
    await _settle(entrance, request)
    return reply({})


@route(
    "GET /sandboxes/{id}/watch",
    public=False,
    on_host=its_host,
    reply=FileEvent,
    media="application/x-ndjson",
    query=(_PATH, ("recursive", "1: and in those below")),
    containers=own_sandbox,
    rule=owner_rules.sandbox_user,
)
async def watch_directory(entrance: Entrance, request: web.Request) -> web.StreamResponse:
    """Changes below a directory as JSON lines."""
    files, path = await _files_of(entrance, request)
    events = changes(files, path, recursive=request.query.get("recursive") == "1")
    await anext(events)
    response = await start_lines(request)
    await response.write(line_of(FileEvent(kind="watching", path=path)))
    async for some in events:
        await response.write(b"".join(map(line_of, some)))
    return response
