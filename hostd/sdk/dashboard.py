"""Addresses of pages of the web UI."""

from __future__ import annotations

from hostd.errors import ConfigError
from hostd.sdk.client import Client


def page_url(client: Client | None, path: str) -> str:
    """Where a browser finds the page; it asks for signing in.

    Raises:
        ConfigError: the host has no address.
    """
    client = client or Client.shared()
    url = client.url or client.request("GET", "/api/v1/status")["url"]
    if not url:
        raise ConfigError(
            "the host listens on its socket only, where no browser can go",
            hint='set api.listen = "127.0.0.1:7900" and restart hostd',
        )
    return f"{url}{path}"
