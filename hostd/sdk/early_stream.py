"""Opens an app's call stream while its images and code are prepared, which saves round trips."""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import TYPE_CHECKING

from hostd.errors import Error
from hostd.sdk.platform.waits import SLICE_S

if TYPE_CHECKING:
    from collections.abc import Callable

    from hostd.sdk.steady import SteadyStream


class EarlyStream:
    """A stream that a thread opens ahead of its use."""

    def __init__(self, connect: Callable[[], SteadyStream]) -> None:
        self._connect = connect
        self._lock = threading.Lock()
        self._stream: SteadyStream | None = None
        self._is_wanted = True
        self._thread = threading.Thread(target=self._open, name="hostd-early-stream", daemon=True)

    def begin(self) -> None:
        """Connect in the background. Without this call, ``take`` connects."""
        self._thread.start()

    def take(self) -> SteadyStream:
        """Return an open stream, which the caller must close."""
        while self._thread.is_alive():  # The connection's own timeouts end this wait.
            self._thread.join(SLICE_S)
        stream = self._stream
        if stream is None or stream.error is not None:  # A long build may outlast a leader.
            return self._connect()
        self._stream = None
        return stream

    def close(self) -> None:
        """Close a stream that was not taken, now or as soon as it is open."""
        with self._lock:
            self._is_wanted = False
            stream = self._stream
        if stream is not None:
            stream.close()

    def _open(self) -> None:
        with suppress(Error):  # ``take`` tries again, and raises the error in the caller's thread.
            stream = self._connect()
            with self._lock:
                if self._is_wanted:
                    self._stream = stream
                    return
            stream.close()
