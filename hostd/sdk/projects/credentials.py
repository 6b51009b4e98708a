"""What ``--build-ssh`` and ``--build-secret`` lend to the steps of a project."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from hostd.errors import InvalidError
from hostd.sdk.agents import Agents
from hostd.sdk.submission.job_options import secrets

if TYPE_CHECKING:
    from hostd.sdk.client import Client

INSTALL_SSH = """#: install ssh
command -v ssh || {
    apt-get update && apt-get install -y --no-install-recommends openssh-client &&
    rm -rf /var/lib/apt/lists/*
}"""
_KNOWN_HOSTS = ("~/.ssh/known_hosts", "/etc/ssh/ssh_known_hosts")


class Credentials:
    """The user's agent, and the names of their secrets.

    Raises:
        InvalidError: there is no agent, or a name is wrong.
    """

    def __init__(self, options: Mapping[str, Any]) -> None:
        self._secrets = secrets(options.get("build_secret", ()), "--build-secret")
        self.agents: Agents | None = None
        if options.get("build_ssh"):
            try:
                self.agents = Agents(["default"])
            except InvalidError as error:
                raise InvalidError(
                    f"--build-ssh finds no SSH agent: {error.text.partition(': ')[2]}",
                    hint='run eval "$(ssh-agent)" and ssh-add, or give a token with --build-secret',
                ) from None

    def fields(self, client: Client, environment: str | None) -> dict[str, object]:
        """Return the fields of a ``SetUpProject``. Raises NotFoundError for a missing secret."""
        from hostd.sdk.attached import resolved
        from hostd.sdk.secrets import Secret

        found: dict[str, object] = {}
        if self._secrets:
            named = [Secret.from_name(name, client=client) for name in self._secrets]
            found = resolved({"secrets": named}, client, environment)
        if self.agents is not None:
            texts = []
            for path in _KNOWN_HOSTS:
                with suppress(OSError):
                    texts.append(Path(os.path.expanduser(path)).read_text("utf-8", "replace"))
            found["known_hosts"] = "\n".join(texts)
        return found
