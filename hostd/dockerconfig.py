"""Credentials for registries from Docker's configuration, as ``docker login`` leaves them.

Read by the daemon for itself and by clients for their user, so: standard library and Python 3.9.
"""

from __future__ import annotations

import base64
import binascii
import json
import os
import subprocess

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any, Optional

HELPER_TIMEOUT_S = 20.0
"""A credential helper may ask a cloud."""


def credentials(registry: str, environ: Mapping[str, str], home: str) -> Optional[tuple[str, str]]:
    """User and password for a registry, or None.

    Args:
        registry: host and port, as references name it.
        environ: ``DOCKER_CONFIG`` names another directory than ``~/.docker``.
        home: of the user.
    """
    folder = environ.get("DOCKER_CONFIG") or os.path.join(home, ".docker")
    try:
        with open(os.path.join(folder, "config.json"), encoding="utf-8") as file:
            config = json.load(file)
    except (OSError, ValueError):
        return None
    if not isinstance(config, dict):
        return None
    auths = config.get("auths") or {}
    # ``docker login`` without a name notes its own registry in the last of these forms.
    forms = ("{}", "https://{}", "http://{}", "https://{}/v1/", "https://index.{}/v1/")
    name = next((form.format(registry) for form in forms if form.format(registry) in auths), None)
    helper = (config.get("credHelpers") or {}).get(registry) or config.get("credsStore")
    if helper:
        found = _ask(str(helper), name or registry)
        if found is not None:
            return found
    entry = auths.get(name)
    return _decode(entry) if isinstance(entry, dict) else None


def _decode(entry: Mapping[str, Any]) -> Optional[tuple[str, str]]:
    if entry.get("username") and entry.get("password"):
        return str(entry["username"]), str(entry["password"])
    try:
        text = base64.b64decode(entry.get("auth") or "").decode()
    except (binascii.Error, UnicodeDecodeError, TypeError):
        return None
    user, colon, password = text.partition(":")
    return (user, password.strip("\0")) if colon else None


def _ask(helper: str, registry: str) -> Optional[tuple[str, str]]:
    """What ``docker-credential-<helper> get`` says."""
    if os.path.basename(helper) != helper:
        return None
    try:
        done = subprocess.run(
            [f"docker-credential-{helper}", "get"],
            input=registry.encode(),
            capture_output=True,
            timeout=HELPER_TIMEOUT_S,
            check=True,
        )
        answer = json.loads(done.stdout)
        return str(answer["Username"]), str(answer["Secret"])
    except (OSError, subprocess.SubprocessError, ValueError, KeyError, TypeError):
        return None
