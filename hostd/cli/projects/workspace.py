"""``workspace create --project``: the project's environment in the image, its files in the home."""

from __future__ import annotations

import json
import os
import tarfile
from contextlib import closing, suppress
from types import SimpleNamespace
from typing import IO, cast

from hostd.cli.projects.images import tell
from hostd.cli.projects.local import LocalProject
from hostd.cli.terminal import BINARY, READ_BYTES, STDIN, TEXT
from hostd.errors import ConnectionError, InvalidError, from_problem
from hostd.sdk.api import routes
from hostd.sdk.api.replies import WorkspaceInfo
from hostd.sdk.submission.job_directory import DIRECTORY
from hostd.sdk.websocket import WebSocket

LINK = "/project"
"""The image's editable packages point here. The home is a mount, so no build can write into it."""
SILENCES_MAX = 20
"""The copy may be silent for this many of the connection's timeouts."""
_UNPACK = f"""set -e
if [ -e "$1" ]; then
    cat > /dev/null
    echo "$1 exists already, and is used as it is"
else
    mkdir "$1"
    tar -xf - -C "$1" --no-same-owner
    cat > /dev/null
fi
if [ -d {LINK} ]; then
    tar -cf - -C {LINK} . | tar -xf - -C "$1" --no-same-owner --skip-old-files
    rm -rf {LINK}
fi
ln -s "$1" {LINK}
"""
"""A home on the lab's file server may have the project already, and nothing there is replaced."""


class WorkspaceProject(LocalProject):
    """The project of a workspace that is being created."""

    remote = LINK

    def copy_into(self, workspace: WorkspaceInfo) -> None:
        """Put the files and their git history into the home, with what the build has made."""
        place = f"{workspace['home']}/{os.path.basename(self._environment.root) or 'project'}"
        request = {"args": ["sh", "-c", _UNPACK, "sh", place], "tty": False}
        path = routes.exec_in_container(workspace["container_id"]).path
        with closing(self._settings.client().websocket(path)) as socket:
            socket.send([json.dumps(request).encode()], kind=TEXT)
            with suppress(ConnectionError):  # The command has ended, and its output says why.
                self._send_archive(socket)
                socket.send([b'{"eof": true}'], kind=TEXT)
            said = _output_of(socket)
        tell(self._settings, "note", said or f"the project is in {place}")

    def _send_archive(self, socket: WebSocket) -> None:
        sink = cast("IO[bytes]", SimpleNamespace(write=lambda data: socket.send([STDIN, data])))
        with tarfile.open(fileobj=sink, mode="w|", bufsize=READ_BYTES, dereference=True) as archive:
            for entry in self._entries():
                name = "." + entry.remote.removeprefix(DIRECTORY)
                if entry.target is None:
                    archive.add(entry.local, name, recursive=False)
                else:
                    link = tarfile.TarInfo(name)
                    link.type, link.linkname = tarfile.SYMTYPE, entry.target
                    archive.addfile(link)
            archive.dereference = False
            if os.path.isdir(history := os.path.join(self._environment.root, ".git")):
                archive.add(history, "./.git")


def _output_of(socket: WebSocket) -> str:
    """Wait for the command's end, and return what it has printed."""
    output, silences = b"", 0
    while silences < SILENCES_MAX:
        if (message := socket.receive()) is None:
            silences += 1
        elif message[0] == BINARY:
            output = (output + bytes(message[1][1:]))[-2_000:]
        elif message[0] == TEXT:
            end, text = json.loads(bytes(message[1])), output.decode(errors="replace").strip()
            if "problem" in end:
                raise from_problem(end["problem"])
            if end.get("exit_code"):
                raise InvalidError(f"the project cannot be copied into the workspace: {text}")
            if "exit_code" in end:
                return text
    raise ConnectionError("the workspace has not finished unpacking the project")
