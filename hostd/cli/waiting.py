"""Tells a person who waits for a container the place in the queue and the reason."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from urllib.parse import quote

from hostd.cli.settings import Settings
from hostd.cli.units import plain
from hostd.errors import ConnectionError, Error, TimeoutError

POLL_INTERVAL_S = 2.0
"""Also before the first look: an ordinary start is not worth a line."""
REPEAT_AFTER_S = 10.0
"""The least time between two lines about one function."""


class QueueWatcher:
    """Asks for an app's waiting requests in a thread of its own, and says what has changed."""

    def __init__(self, settings: Settings, app_id: str, say: Callable[[str], None]) -> None:
        self._settings = settings
        self._path = f"/api/v1/waiting?app={quote(app_id, safe='')}"
        self._say = say
        self._stop = threading.Event()
        self._said: dict[str, tuple[float, str]] = {}
        if not settings.quiet:
            threading.Thread(target=self._watch, name="hostctl-queue", daemon=True).start()

    def stop(self) -> None:
        """Say no more."""
        self._stop.set()

    def _watch(self) -> None:
        client = self._settings.client()
        while not self._stop.wait(POLL_INTERVAL_S):
            try:
                waiting = client.request("GET", self._path, timeout=5)["items"]
            except (ConnectionError, TimeoutError):
                continue  # The leader changes, or the link is lost.
            except Error:
                return  # The call itself says what is wrong.
            for each in waiting:
                if not each["is_further"] and not self._stop.is_set():
                    text = f"{each['name']} waits at place {each['place']} of the queue"
                    self._tell(each["id"], plain(f"{text}: {each['reason']}"))

    def _tell(self, request_id: str, text: str) -> None:
        now = time.monotonic()
        said_at, said = self._said.get(request_id, (now, ""))
        if not said or (text != said and now - said_at >= REPEAT_AFTER_S):
            self._said[request_id] = now, text
            self._say(text)
