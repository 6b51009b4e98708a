"""What containers present to the API: who they are, signed by the host.

A credential is the container's id and a MAC of it. Nothing is stored: whoever has the key can check
it, also after a restart of the daemon that issued it. That the container still lives is for the
scheduler to say. It opens what ``Route.containers`` allows and nothing else.
"""

from __future__ import annotations

import hashlib
import hmac

from hostd.ids import ContainerId

PREFIX = "hc_"


class ContainerCredentials:
    """Makes and checks them."""

    def __init__(self, key: str) -> None:
        self._key = key.encode()

    def issue(self, container_id: str) -> str:
        """The credential of a container."""
        return f"{PREFIX}{container_id}_{self._mac(container_id)}"

    def container_of(self, credential: str) -> ContainerId | None:
        """Whose it is; None when it is none of ours."""
        if not credential.startswith(PREFIX):
            return None
        container_id, _, given = credential.removeprefix(PREFIX).rpartition("_")
        is_right = hmac.compare_digest(given.encode(), self._mac(container_id).encode())
        return ContainerId(container_id) if is_right else None

    def _mac(self, container_id: str) -> str:
        return hmac.new(self._key, container_id.encode(), hashlib.sha256).hexdigest()[:40]
