"""The SSH server that runs inside containers, on a copy of the host's Python (ADR 7).

This module has what the host and the server must agree on. It imports nothing.
"""

from __future__ import annotations

KIT_TARGET = "/run/hostd/ssh"
"""Where a container sees the server's files, which ``kit.py`` gathers."""
LOADER, INTERPRETER = "hostd-ssh", "interpreter"
"""Names in the kit. Neither says python, so that ``pkill python`` ends no connection."""
LIBRARIES, MODULES = "lib", "modules"
LATE_MODULES = ("array", "concurrent.futures.thread", "encodings.idna")
"""Python imports these at their first use, which would be in every connection."""
OOM_MARGIN = 500
"""The server's ``oom_score_adj`` is so much lower than that of the programs that it starts."""
READY = b"\0"
"""The server sends this when it takes connections. Anything else says why it cannot."""
SERVER_VARIABLES = {"LD_PRELOAD": "", "LD_AUDIT": "", "OPENSSL_CONF": "/dev/null", "LC_ALL": "C"}
"""These replace the container's variables, which would load the image's files into the server."""
REPLACED = "HOSTD_SSH_REPLACED"
"""The variable that has the container's own values of those, as JSON, for the sessions."""
