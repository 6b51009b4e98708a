"""The shell and the variables with which a session starts."""

from __future__ import annotations

import os
import pwd
import shutil

NO_SHELL = (
    "error: this image has no shell, and SSH runs every command with one\n"
    "hint: hostctl exec runs a program without a shell; sftp, scp and forwarding work here too\n"
)
_REFUSING_SHELLS = ("nologin", "false")
_CLIENT = {"SSH_CLIENT": "127.0.0.1 0 22", "SSH_CONNECTION": "127.0.0.1 0 127.0.0.1 22"}
"""By these, shells and editors know that they run under SSH."""


def login_variables() -> dict[str, str] | None:
    """Return the container's variables with those of a login, or None if there is no shell."""
    try:
        account = pwd.getpwuid(os.getuid())
        names, own_shell = {"USER": account.pw_name, "LOGNAME": account.pw_name}, account.pw_shell
    except KeyError:  # An image may run as a number that its /etc/passwd lacks.
        names, own_shell = {}, ""
    for wanted in (os.environ.get("SHELL", ""), own_shell, "/bin/bash", "/bin/sh", "bash", "sh"):
        if os.path.basename(wanted) not in _REFUSING_SHELLS and (shell := shutil.which(wanted)):
            return {**names, **os.environ, **_CLIENT, "SHELL": shell}
    return None


def shell_arguments(shell: str, command: str | None) -> list[str]:
    """Return the arguments of a session's shell, beginning with its name.

    Only a workspace gets a login shell. Elsewhere /etc/profile would replace the image's PATH.
    """
    name = os.path.basename(shell)
    if command is not None:
        return [name, "-c", command]
    return [f"-{name}" if "HOSTD_WORKSPACE" in os.environ else name]
