"""Keeps a client away from hosts whose lab has gone on without them.

Each handshake states the host's epoch, so the usual case costs nothing. The client asks its other
addresses only if the host is fenced, reaches no other host, may be a practice restore, or has an
earlier epoch than this machine has seen. A practice restore has a later epoch than the living lab,
so the epoch of a restored lab counts only once its backups are resumed.
"""

from __future__ import annotations

import os
import re
import threading
import time
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from hostd.sdk.websocket import parse_head, read_head
from hostd.shared.link_protocol import CURRENT, EPOCH_HEADER, FENCED, ISOLATED, RESTORED

if TYPE_CHECKING:
    from hostd.sdk.client import Client

    Address = tuple[str, int]

SURVEY_S = 2.0
"""The other addresses are asked at the same time, and have so long to answer."""
SURVEY_AGAIN_S = 60.0
"""After a survey in vain, no command waits for dead hosts again within this time."""


class Standing(NamedTuple):
    """What a host states about itself."""

    lab: str
    epoch: int
    kind: str

    @classmethod
    def of(cls, headers: dict[str, str]) -> Standing | None:
        """Return what the headers of an answer state, or None if they state nothing."""
        text = headers.get(EPOCH_HEADER.lower(), "")
        found = re.fullmatch(r"([a-z0-9-]{1,64}) ([0-9]{1,9}) ([a-z]+)", text)
        return cls(found[1], int(found[2]), found[3]) if found else None

    def yields_to(self, other: Standing) -> bool:
        """Return whether a client should use the other host instead of this one."""
        if other.lab != self.lab or other.kind == FENCED:
            return False
        if self.kind == FENCED:
            return True
        if self.kind == RESTORED:
            return other.kind == CURRENT and other.epoch != self.epoch
        return other.epoch > self.epoch and other.kind != RESTORED

    @property
    def flaw(self) -> str:
        """What a warning says about a host that the client doubts."""
        return {
            FENCED: "is fenced, because its lab has gone on without it",
            RESTORED: "is a restored copy of the lab, until an admin runs hostctl backup resume",
        }.get(self.kind, "is of an earlier epoch: its lab was recovered or restored without it")


class StaleHostError(Exception):
    """Another of the client's addresses leads to the present lab."""

    def __init__(self, better: Address) -> None:
        self.better = better


class EpochCheck:
    """Judges the hosts of one client. The user's cache directory has the latest epoch of a lab."""

    def __init__(self, client: Client) -> None:
        self._client = client

    def check(self, address: Address, headers: dict[str, str]) -> None:
        """Warn of a stale host, and raise ``StaleHostError`` if there is a better one."""
        if (standing := Standing.of(headers)) is None:
            return
        latest, seen_at = _recall(standing.lab)
        # A lab with all signs of life is not doubted for a copy that another context has visited.
        is_comparable = standing.kind == ISOLATED or seen_at in map(_text, self._client._addresses)
        is_earlier = standing.epoch < latest and is_comparable
        if is_earlier or standing.kind != CURRENT:
            is_known_stale = is_earlier or standing.kind == FENCED
            if better := self._find_better(address, standing, may_skip=not is_known_stale):
                _warn(f"{_text(address)} {standing.flaw}; using {_text(better)} instead")
                raise StaleHostError(better)
        if standing.kind == RESTORED and not self._client.is_single:
            _warn(f"{_text(address)} {standing.flaw}")
        elif is_earlier and standing.kind != FENCED:
            _warn(
                f"{_text(address)} {standing.flaw}, so changes made there may be lost. The later"
                f" epoch was at {seen_at}; if that is over, delete {_path(standing.lab)}"
            )
        _remember(address, standing, latest)

    def _find_better(self, address: Address, own: Standing, *, may_skip: bool) -> Address | None:
        others = [each for each in self._client._addresses if each != address]
        pause = f"{_path(own.lab)}.asked"
        with suppress(OSError):
            if may_skip and 0 <= time.time() - os.stat(pause).st_mtime < SURVEY_AGAIN_S:
                return None
        began_s = time.monotonic()
        found = {e: other for e, other in self._survey(others).items() if own.yields_to(other)}
        if not found:
            if time.monotonic() - began_s >= SURVEY_S:
                _write(pause, "")
            return None
        best = max(found, key=lambda each: (found[each].kind != RESTORED, found[each].epoch))
        _remember(best, found[best], _recall(own.lab)[0])
        return best

    def _survey(self, addresses: list[Address]) -> dict[Address, Standing]:
        found: dict[Address, Standing] = {}

        def ask(address: Address) -> None:
            with suppress(OSError), self._client._connect_to(address, SURVEY_S) as sock:
                sock.sendall(f"GET /healthz HTTP/1.0\r\nHost: {address[0]}\r\n\r\n".encode())
                if (standing := Standing.of(parse_head(read_head(sock)[0])[1])) is not None:
                    found[address] = standing

        threads = [threading.Thread(target=ask, args=(each,), daemon=True) for each in addresses]
        deadline_s = time.monotonic() + SURVEY_S
        with suppress(RuntimeError):  # The interpreter is exiting.
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join(max(deadline_s - time.monotonic(), 0))
        return found.copy()


def _warn(text: str) -> None:
    from hostd.sdk.client import warn_once

    warn_once(text)


def _text(address: Address) -> str:
    return f"{address[0]}:{address[1]}"


def _path(lab: str) -> str:
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return os.path.join(cache, "hostd", "epochs", lab)


def _recall(lab: str) -> tuple[int, str]:
    """Return the latest epoch of a lab that this machine has seen, and at which address."""
    with suppress(OSError, ValueError), open(_path(lab), encoding="utf-8") as file:
        epoch, address = file.read().split()
        return int(epoch), address
    return 0, ""


def _remember(address: Address, standing: Standing, latest: int) -> None:
    if standing.epoch > latest and standing.kind in (CURRENT, ISOLATED):
        _write(_path(standing.lab), f"{standing.epoch} {_text(address)}\n")


def _write(path: str, text: str) -> None:
    with suppress(OSError):  # Without the file, the client still leaves fenced and isolated hosts.
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "w", encoding="utf-8") as file:
            file.write(text)
