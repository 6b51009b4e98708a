"""Starts the OpenID Connect provider of ``oidc_provider.mjs``, and signs people in there."""

from __future__ import annotations

import json
import subprocess
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from tests.kept import kept

PACKAGE = "oidc-provider@8.8.1"
"""The last major version that runs on Debian 12's Node."""
CLIENT_ID, SECRET = "hostd", "a secret: 100% + more"


def installed() -> Path:
    """Return the folder that has the package. The first call on a machine needs npm's registry."""

    def make(folder: Path) -> None:
        command = ["npm", "install", "--prefix", str(folder), "--ignore-scripts", "--no-audit"]
        subprocess.run([*command, PACKAGE], check=True, timeout=600, capture_output=True)

    return kept("oidc-provider", PACKAGE, make)


class _StopAtCallback(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *arguments: Any) -> Any:
        is_back = urlsplit(arguments[-1]).path == "/login/callback"
        return None if is_back else super().redirect_request(*arguments)


def _opener() -> urllib.request.OpenerDirector:
    no_proxy, cookies = urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor()
    return urllib.request.build_opener(no_proxy, cookies, _StopAtCallback)


class Provider:
    def __init__(self, issuer: str) -> None:
        self.issuer = issuer

    def control(self, **changes: Any) -> None:
        """Set ``accounts`` (claims by name), ``redirects`` or ``fault``."""
        _opener().open(f"{self.issuer}/control", json.dumps(changes).encode(), 60).close()

    def way_back(self, url: str, account: str) -> str:
        """Sign in as a browser would, and return the address to which it is sent back."""
        browser = _opener()
        with browser.open(url, timeout=60) as form:
            filled = f"{form.url}?account={account}"
        try:
            browser.open(filled, timeout=60).close()
        except urllib.error.HTTPError as redirect:
            with redirect:
                return redirect.headers["Location"]
        raise AssertionError("the provider has not sent the browser back")

    def answer(self, url: str, account: str) -> dict[str, str]:
        """Return the parameters of that address."""
        return dict(parse_qsl(urlsplit(self.way_back(url, account)).query))


@contextmanager
def provider(prefix: Sequence[str] = (), arguments: Sequence[str] = ()) -> Iterator[Provider]:
    """Run a provider; ``prefix`` starts it in another namespace, with an address and a PEM file."""
    script = Path(__file__).with_suffix(".mjs").read_text()
    with subprocess.Popen(
        [*prefix, "node", "--input-type=module", "--eval", script, *arguments],
        cwd=installed(),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            assert process.stdout is not None
            yield Provider(next(e for e in process.stdout if e.startswith("http")).strip())
        finally:
            process.kill()
