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
HUB = "docker.io"
"""Docker Hub, as references name it."""
HUB_API = "registry-1.docker.io"
HUB_NAMES = (HUB, "index.docker.io", HUB_API)
REFRESHING_USER = "<token>"
"""Credential helpers give this user with an identity token, which is OAuth's refresh token."""
_HUB_LOGIN = "https://index.docker.io/v1/"
"""What ``docker login`` and credential helpers call Docker Hub."""


def split_registry(reference: str) -> tuple[str, str]:
    """The registry that a reference names, or "", and the rest; as Docker tells them apart."""
    first, slash, rest = reference.partition("/")
    if slash and (first == "localhost" or "." in first or ":" in first or first != first.lower()):
        return first, rest
    return "", reference


def credentials(registry: str, environ: Mapping[str, str], home: str) -> Optional[tuple[str, str]]:
    """User and password for a registry, or None.

    Args:
        registry: host and port, as references name it.
        environ: ``DOCKER_CONFIG`` names another directory than ``~/.docker``.
        home: of the user.
    """
    folder = environ.get("DOCKER_CONFIG") or os.path.join(home, ".docker")
    try:
        with open(os.path.join(folder, "config.json"), encoding="utf-8-sig") as file:
            config = json.load(file)
    except (OSError, ValueError):
        return None
    if not isinstance(config, dict):
        return None
    auths = config.get("auths") or {}
    forms = ("{}", "https://{}", "http://{}", "https://{}/v1/", "https://index.{}/v1/")
    hosts = HUB_NAMES if registry in HUB_NAMES else (registry,)
    names = [_HUB_LOGIN] if registry in HUB_NAMES else []
    names += [form.format(host) for host in hosts for form in forms]
    name = next((each for each in names if each in auths), names[0])
    helpers = config.get("credHelpers") or {}
    helper = next((helpers[each] for each in names if each in helpers), config.get("credsStore"))
    if helper:
        found = _ask(str(helper), name)
        if found is not None:
            return found
    entry = auths.get(name)
    return _decode(entry) if isinstance(entry, dict) else None


def _decode(entry: Mapping[str, Any]) -> Optional[tuple[str, str]]:
    if entry.get("identitytoken"):
        return REFRESHING_USER, str(entry["identitytoken"])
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
