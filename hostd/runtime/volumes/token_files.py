"""Identity tokens in files, one for each subject, for the processes that serve buckets."""

from __future__ import annotations

import asyncio
from pathlib import Path
from urllib.parse import quote, unquote

from hostd.errors import Error
from hostd.log import get_logger
from hostd.peer.trust import write_secret
from hostd.store.identity import Issuer, subject_of

log = get_logger(__name__)

RENEW_S = 600.0
LIFE_S = 3_600.0
"""Several renewals may fail, and mounts go on while no daemon runs."""
_PREFIX = subject_of("", "")
"""All subjects begin with this, and the names of the files leave it out."""


class TokenFiles:
    """Keeps them fresh, also those of an earlier daemon. Only root reads them."""

    def __init__(self, issuer: Issuer, run_dir: Path) -> None:
        self._issuer = issuer
        self._directory = run_dir.resolve() / "identities"

    async def path(self, subject: str) -> Path:
        """The file with a token of this subject; ConfigError when there is no issuer."""
        token = await self._issuer.token(subject, life_s=LIFE_S)
        self._directory.mkdir(mode=0o700, exist_ok=True)
        path = self._directory / f"{quote(subject.removeprefix(_PREFIX), safe=':')}.jwt"
        write_secret(path, token)
        return path

    async def run(self) -> None:
        """Renew them, for ever."""
        while True:
            for path in self._directory.glob("*.jwt"):
                try:
                    await self.path(_PREFIX + unquote(path.stem))
                except (Error, OSError) as error:
                    log.warning("identity token not renewed", file=path.name, why=str(error))
            await asyncio.sleep(RENEW_S)
