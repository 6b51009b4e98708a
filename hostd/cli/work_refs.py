"""The container that a name means to ``ssh`` and ``forward``: a workspace's, or else a job's."""

from __future__ import annotations

import sys
import threading
from urllib.parse import quote

from hostd.cli.job_refs import container_id
from hostd.cli.settings import Settings
from hostd.errors import Error, NotFoundError, VersionMismatchError

START_TIMEOUT_S = 600.0
"""A workspace may wait in the queue, or for its image."""
NOTICE_AFTER_S = 1.0
ID_PREFIXES = ("ct-", "sb-")


def running_container(settings: Settings, name: str) -> str:
    """Return the container of the caller's workspace, or of the running job, of this name.

    A stopped workspace is started. The id of a container or sandbox is returned as it is.

    Raises:
        NotFoundError: nothing has this name.
        ConflictError: the job does not run, or runs in several containers.
    """
    found = _started_workspace(settings, name) or container_id(settings, name)
    if found == name and not name.startswith(ID_PREFIXES):
        raise NotFoundError(
            f"there is no workspace or job {name!r}",
            hint="hostctl workspace list and hostctl job list show yours",
        )
    return found


def _started_workspace(settings: Settings, name: str) -> str | None:
    path = f"/api/v1/workspaces/{quote(name, safe='', errors='replace')}/start"
    text = f"hostd: waiting for workspace {name} to start"
    notice = threading.Timer(NOTICE_AFTER_S, print, (text,), {"file": sys.stderr})
    if not settings.quiet:
        notice.start()
    try:
        timeout_s = max(settings.timeout_s, START_TIMEOUT_S)
        return str(settings.client().request("POST", path, timeout=timeout_s)["container_id"])
    except Error as error:
        # An earlier release has no code for an unknown route, only this sentence.
        is_unknown = error.text.endswith("does not take POST")
        if is_unknown or isinstance(error, (NotFoundError, VersionMismatchError)):
            return None
        raise
    finally:
        notice.cancel()
