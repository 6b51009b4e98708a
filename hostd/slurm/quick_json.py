"""JSON by the C half of the standard library's ``json``, whose other half is slow to import.

That half is no public interface, so ``json`` itself gets whatever it fails at, errors included.
"""

from __future__ import annotations

import _json

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_C: Any = _json


class _Rules:
    """What the scanner asks of a ``JSONDecoder``."""

    strict = True
    object_hook = object_pairs_hook = None
    parse_float = parse_constant = float
    parse_int = int


def dumps(value: object) -> str:
    """As ``json.dumps``."""
    try:
        rules = (_C.encode_basestring_ascii, None, ": ", ", ", False, False, True)
        return "".join(_C.make_encoder({}, None, *rules)(value, 0))
    except (AttributeError, TypeError):
        import json

        return json.dumps(value)


def loads(data: bytes) -> Any:
    """As ``json.loads``."""
    try:
        text = data.decode().rstrip("\n")
        value, end = _C.make_scanner(_Rules)(text, 0)
        if end == len(text):
            return value
    except (AttributeError, StopIteration, SystemError, TypeError, ValueError):
        pass
    import json

    return json.loads(data)
