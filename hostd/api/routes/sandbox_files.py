"""Routes for the files of a running sandbox."""

from __future__ import annotations

import asyncio
import os

from aiohttp import web

from hostd.agent.entry.files import Files
from hostd.agent.entry.watch import changes
from hostd.api.auth.admission import is_viewer
from hostd.api.auth.sandbox_border import for_code
from hostd.api.route import Route, body_of, line_of, reply, reply_list, start_lines
from hostd.api.routes.sandboxes import ONE, running_of, there
from hostd.errors import FileError, InvalidError
from hostd.model import FileEvent, FileInfo, FileRequest

CHUNK_BYTES = 256 * 1024


def absolute_path(request: web.Request) -> str:
    """The path that the request names; without one: the root."""
    path = request.query.get("path", "/")
    if not path.startswith("/") or "\0" in path:
        raise InvalidError(f"path {path!r} is not absolute")
    return path


async def _files_of(request: web.Request) -> tuple[Files, str]:
    sandbox = await running_of(request)
    if not is_viewer(request):
        sandbox.touch()
    assert sandbox.files is not None, sandbox.id
    return sandbox.files, absolute_path(request)


@there
async def read_file(request: web.Request) -> web.StreamResponse:
    """GET /api/v1/sandboxes/{id}/file."""
    return await send_file(request, *await _files_of(request))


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


@there
async def write_file(request: web.Request) -> web.Response:
    """PUT /api/v1/sandboxes/{id}/file."""
    files, path = await _files_of(request)
    append = request.query.get("append") == "1"
    fd = await asyncio.to_thread(files.open_write, path, append=append)
    try:
        async for piece in request.content.iter_chunked(CHUNK_BYTES):
            await asyncio.to_thread(_write, fd, piece, path)
    finally:
        os.close(fd)
    return reply(await asyncio.to_thread(files.info, path))


def _write(fd: int, data: bytes, path: str) -> None:
    view = memoryview(data)
    try:
        while view:
            view = view[os.write(fd, view) :]
    except OSError as error:
        text = f"{path}: {(error.strerror or '').lower()}"
        raise FileError(text, errno=error.errno, path=path) from error


@there
async def list_directory(request: web.Request) -> web.Response:
    """GET /api/v1/sandboxes/{id}/directory."""
    files, path = await _files_of(request)
    return reply_list(await asyncio.to_thread(files.list, path))


@there
async def show_file(request: web.Request) -> web.Response:
    """GET /api/v1/sandboxes/{id}/stat."""
    files, path = await _files_of(request)
    return reply(await asyncio.to_thread(files.info, path))


@there
async def change_files(request: web.Request) -> web.Response:
    """POST /api/v1/sandboxes/{id}/files."""
    files, _ = await _files_of(request)
    await asyncio.to_thread(files.change, await body_of(request, FileRequest))
    return reply({})


@there
async def watch_directory(request: web.Request) -> web.StreamResponse:
    """GET /api/v1/sandboxes/{id}/watch."""
    files, path = await _files_of(request)
    events = changes(files, path, recursive=request.query.get("recursive") == "1")
    await anext(events)
    response = await start_lines(request)
    await response.write(line_of(FileEvent(kind="watching", path=path)))
    async for some in events:
        await response.write(b"".join(map(line_of, some)))
    return response


_PATH = ("path", "absolute, in the sandbox")
ROUTES = for_code(
    Route(
        "GET",
        ONE + "/file",
        read_file,
        "Read a file of a sandbox",
        media="application/octet-stream",
        query=(_PATH,),
    ),
    Route(
        "PUT",
        ONE + "/file",
        write_file,
        "Write a file of a sandbox",
        reply=FileInfo,
        query=(_PATH, ("append", "1: at its end")),
    ),
    Route(
        "GET",
        ONE + "/directory",
        list_directory,
        "List a directory of a sandbox",
        reply=FileInfo,
        many=True,
        query=(_PATH,),
    ),
    Route("GET", ONE + "/stat", show_file, "Show a file", reply=FileInfo, query=(_PATH,)),
    Route("POST", ONE + "/files", change_files, "Make, remove, rename", request=FileRequest),
    Route(
        "GET",
        ONE + "/watch",
        watch_directory,
        "Changes below a directory as JSON lines",
        reply=FileEvent,
        media="application/x-ndjson",
        query=(_PATH, ("recursive", "1: and in those below")),
    ),
)
