"""Measures how long the daemon's event loop pauses, and logs the place of a long pause.

While the loop pauses, the host answers no request and no other host. A thread asks the loop for a
sign of life at intervals, so a measured pause can be up to one interval too short.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
import traceback
from collections import deque
from itertools import islice
from typing import Final

from hostd.log import get_logger

log = get_logger(__name__)

ASK_EVERY_S: Final = 0.25
PAUSE_S_MIN: Final = 0.05
LONG_PAUSE_S: Final = 1.0
LOG_EVERY_S: Final = 10.0
RECENT_S: Final = 60.0
FRAMES_LOGGED: Final = 6


class LoopPauses:
    """Holds the pauses of the event loop that runs it."""

    def __init__(self) -> None:
        self.total_s = 0.0
        self._recent = deque[tuple[float, float]](maxlen=round(RECENT_S / ASK_EVERY_S))
        """Each entry is the end of a pause and its length."""

    def longest_recent_s(self) -> float:
        """Return the longest pause that has ended within the last minute."""
        since_s = time.monotonic() - RECENT_S
        return max((length for end, length in self._recent if end >= since_s), default=0.0)

    async def run(self) -> None:
        """Watch the loop until cancelled."""
        is_over = threading.Event()
        arguments = (asyncio.get_running_loop(), threading.get_ident(), is_over)
        threading.Thread(target=self._watch, args=arguments, name="pauses", daemon=True).start()
        try:
            await asyncio.Event().wait()
        finally:
            is_over.set()

    def _watch(
        self, loop: asyncio.AbstractEventLoop, thread_id: int, is_over: threading.Event
    ) -> None:
        log_after_s = 0.0
        while not is_over.wait(ASK_EVERY_S):
            asked_s, has_answered = time.monotonic(), threading.Event()
            try:
                loop.call_soon_threadsafe(self._answer, asked_s, has_answered)
            except RuntimeError:  # The loop has been closed.
                return
            # The place is logged during the pause, because the pause may never end.
            while not has_answered.wait(LONG_PAUSE_S) and not is_over.is_set():
                if (now_s := time.monotonic()) >= log_after_s:
                    log_after_s = now_s + LOG_EVERY_S
                    seconds = round(now_s - asked_s, 1)
                    log.info("the event loop pauses", seconds=seconds, place=_place_of(thread_id))

    def _answer(self, asked_s: float, has_answered: threading.Event) -> None:
        now_s = time.monotonic()
        if now_s - asked_s >= PAUSE_S_MIN:
            self.total_s += now_s - asked_s
            self._recent.append((now_s, now_s - asked_s))
        has_answered.set()


def _place_of(thread_id: int) -> str:
    """Return a thread's innermost calls. This reads no source file, since the disk may hang."""
    innermost = sys._current_frames().get(thread_id)
    frames = islice(traceback.walk_stack(innermost), FRAMES_LOGGED)
    return " < ".join(
        f"{frame.f_globals.get('__name__')}.{frame.f_code.co_name}:{line}" for frame, line in frames
    )
