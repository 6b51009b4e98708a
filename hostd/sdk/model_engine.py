"""The function of an app that ``hostctl model serve`` deploys. It starts the engine."""

from __future__ import annotations

import json
import os
import subprocess
import sys

from hostd.sdk.context import is_local
from hostd.sdk.gpus.vllm_memory import read_memory, share_options
from hostd.sdk.web import web_server

PORT = 8000
COMMAND, HEALTH_PATH = "HOSTD_MODEL_COMMAND", "HOSTD_MODEL_HEALTH_PATH"
STARTUP_TIMEOUT = "HOSTD_SERVER_STARTUP_TIMEOUT_S"
"""The daemon sets this from the deployed function, whichever release has deployed it."""


def serve() -> None:
    """Start the engine. The runner watches its port and its health path."""
    command = json.loads(os.environ[COMMAND])
    if os.environ.get("HOSTD_MODEL_ENGINE") == "vllm":
        options = share_options(command, read_memory())
        if options:
            why = "its GPU's memory is shared"
            sys.stderr.write(f"note: vLLM gets {' '.join(options)}, because {why}\n")
            command += options
    subprocess.Popen(command, stdin=subprocess.DEVNULL)


# A client decorates its own copy. The runner needs only these three options; the daemon applies
# all others.
if not is_local() and COMMAND in os.environ and STARTUP_TIMEOUT in os.environ:
    web_server(
        PORT,
        startup_timeout=float(os.environ[STARTUP_TIMEOUT]),
        health_path=os.environ[HEALTH_PATH],
    )(serve)
