"""The daemon's log: constant messages, data as fields, one line per event on standard error."""

from __future__ import annotations

import logging
import sys
import threading
from typing import Any, TextIO, cast

# Wherever these are installed, structlog imports them for features that this log does not use. They
# take 5 MB in each process of a host.
_HIDDEN = [name for name in ("rich", "greenlet") if name not in sys.modules]
sys.modules.update(dict.fromkeys(_HIDDEN))  # type: ignore[arg-type]
try:
    import structlog
finally:
    for _name in _HIDDEN:
        del sys.modules[_name]


class _Writer:
    """Writes lines. One that a full disk or a closed pipe refuses is counted; nothing raises."""

    def __init__(self, file: TextIO) -> None:
        self._file = file
        self._lock = threading.Lock()
        self._lost = 0

    def msg(self, line: str) -> None:
        with self._lock:
            gap = f"{self._lost} lines of this log may be lost\n" if self._lost else ""
            try:
                self._file.write(f"{gap}{line}\n")
                self._file.flush()
            except OSError:
                self._lost += 1
            else:
                self._lost = 0

    debug = info = warning = error = critical = exception = msg


def configure(level: str = "info", *, as_json: bool = False) -> None:
    """Set up logging of this process once, at its start."""
    renderer: Any = (
        structlog.processors.JSONRenderer()
        if as_json
        else structlog.dev.ConsoleRenderer(colors=sys.stderr.isatty())
    )
    writer = _Writer(sys.stderr)
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.StackInfoRenderer(),
            structlog.processors.format_exc_info,
            renderer,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(
            logging.getLevelNamesMapping()[level.upper()]
        ),
        logger_factory=lambda *_: writer,
        cache_logger_on_first_use=True,
    )


def get_logger(name: str) -> structlog.stdlib.BoundLogger:
    """The logger of a module: ``log = get_logger(__name__)``."""
    return cast("structlog.stdlib.BoundLogger", structlog.get_logger(source=name))
