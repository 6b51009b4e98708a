"""Serves TensorBoard in a workspace, with the event files of the jobs that its owner has chosen.

    python3 -m hostd.sdk.tensorboard_server SOCKET

A thread mirrors those files into a directory, and the unchanged TensorBoard reads that directory.
"""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from hostd.errors import Error, NotFoundError
from hostd.sdk.client import Client
from hostd.sdk.submission.job_routes import job_path

EVERY_S = 3
PAGE_WAITS_S = 20
"""After this time the page is served with the runs that TensorBoard has so far."""
PREFIX = "/tensorboard"


class Mirror:
    """A directory with copies of event files. They only grow, so only their ends are fetched."""

    def __init__(self, client: Client, top: Path) -> None:
        self._client = client
        self._top = top
        self._digests: dict[str, str] = {}
        """The digest of each copy, or an empty text while it is not whole."""
        self._wanted = threading.Event()
        self._began_at_s = 0.0
        """When the last complete update began."""
        self._runs: set[str] = set()

    def wait_until_shown(self, shown_runs: Callable[[], list[str]]) -> None:
        """Wait for a fresh update, and until TensorBoard has exactly its runs.

        TensorBoard's page does not reload by itself, so it would go on showing the earlier jobs.
        """
        asked_at_s = time.monotonic()
        self._wanted.set()
        while time.monotonic() < asked_at_s + PAGE_WAITS_S:
            if self._began_at_s >= asked_at_s and set(shown_runs()) == self._runs:
                return
            time.sleep(0.1)

    def update(self) -> None:
        """Fetch what is new, and remove the runs that are no longer chosen."""
        began_at_s = time.monotonic()
        items = self._client.request("GET", "/api/v1/tensorboard", timeout=300)["items"]
        wanted = {each["name"]: each for each in items}
        for name in self._digests.keys() - wanted.keys():
            self._remove(name)
        for name, file in wanted.items():
            if self._digests.get(name) != file["digest"]:
                self._digests[name] = ""
                with suppress(NotFoundError):  # It was deleted from its volume.
                    self._append(file)
                self._digests[name] = file["digest"]
        self._runs, self._began_at_s = set(map(os.path.dirname, wanted)), began_at_s

    def _append(self, file: dict[str, Any]) -> None:
        path = self._top / file["name"]
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("ab") as copy:
            query = {key: file[key] for key in ("path", "rank", "volume_id")}
            route = f"{job_path(file['id'])}/events?{urlencode({**query, 'offset': copy.tell()})}"
            copy.writelines(self._client.chunks("GET", route))

    def _remove(self, name: str) -> None:
        del self._digests[name]
        path = self._top / name
        path.unlink(missing_ok=True)
        for parent in path.parents:
            if parent == self._top or not parent.is_dir() or any(parent.iterdir()):
                return
            parent.rmdir()

    def run(self) -> None:
        """Update for ever. The cluster may be away for a while."""
        told = ""
        while True:
            try:
                self.update()
            except (Error, OSError) as error:
                if told != (told := str(error)):
                    sys.stderr.write(f"the curves are not up to date: {told}\n")
            self._wanted.wait(EVERY_S)
            self._wanted.clear()


def serve(socket: str) -> None:
    """Run TensorBoard on a Unix socket until this process is ended."""
    from tensorboard import program  # type: ignore[import-not-found]  # Only workspaces have it.
    from werkzeug.serving import make_server
    from werkzeug.test import Client as LocalClient

    class Server(program.TensorBoardServer):  # type: ignore[misc]
        def __init__(self, wsgi_app: Any, _flags: object) -> None:
            def shown_runs() -> list[str]:
                return LocalClient(wsgi_app).get(f"{PREFIX}/data/runs").json or []

            def application(environ: dict[str, Any], start_response: Any) -> Any:
                if environ["PATH_INFO"] == f"{PREFIX}/":
                    mirror.wait_until_shown(shown_runs)
                return wsgi_app(environ, start_response)

            self._server = make_server(f"unix://{socket}", 0, application, threaded=True)

        def serve_forever(self) -> None:
            self._server.serve_forever()

        def get_url(self) -> str:
            return f"http://localhost:80{PREFIX}/"  # TensorBoard insists on a port in it.

    top = Path(tempfile.gettempdir(), "hostd-curves")
    shutil.rmtree(top, ignore_errors=True)
    top.mkdir()
    mirror = Mirror(Client.from_env(), top)
    threading.Thread(target=mirror.run, daemon=True).start()
    board = program.TensorBoard(server_class=Server)
    # The fast loader would listen on a port. Each attempt and rank has a file of its own.
    flags = ["--load_fast=false", "--reload_multifile=true", "--reload_multifile_inactive_secs=-1"]
    flags += [f"--logdir={top}", f"--path_prefix={PREFIX}", f"--reload_interval={EVERY_S}"]
    board.configure(["tensorboard", *flags])
    board.main()


if __name__ == "__main__":
    serve(sys.argv[1])
