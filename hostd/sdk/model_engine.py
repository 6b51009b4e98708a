"""The function of an app that ``hostctl model serve`` deploys. It starts the engine."""

from __future__ import annotations

import json
import os
import subprocess

from hostd.sdk.context import is_local
from hostd.sdk.web import web_server

PORT = 8000
COMMAND, HEALTH_PATH = "HOSTD_MODEL_COMMAND", "HOSTD_MODEL_HEALTH_PATH"


def serve() -> None:
    """Start the engine. The runner watches its port and its health path."""
    subprocess.Popen(json.loads(os.environ[COMMAND]), stdin=subprocess.DEVNULL)


if not is_local() and COMMAND in os.environ:  # A client decorates it with the model's options.
    web_server(PORT, health_path=os.environ[HEALTH_PATH])(serve)
