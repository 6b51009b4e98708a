"""What a caller has changed in a variant of a function. Pure."""

from __future__ import annotations

import base64

import msgspec

from hostd.model import FunctionDefinition, FunctionVariant


def hosts_named_by_author(
    function: FunctionDefinition, caller: str, author: str
) -> tuple[str, ...]:
    """Return a function's hosts, if they are the word of its app's owner on its secrets.

    They are not if somebody else calls it with other hosts, or with secrets of their own.
    """
    if function.difference and caller != author:
        options = change_of(function.difference).options
        if options.keys() & {"hosts", "secrets", "mounts"}:
            return ()
    return tuple(function.spec.hosts)


def change_of(difference: str) -> FunctionVariant:
    """Decode the middle part of a reference (``variants.py``)."""
    padded = difference + "=" * (-len(difference) % 4)
    text = base64.b64decode(padded, altchars=b"-_", validate=True)
    return msgspec.json.decode(text, type=FunctionVariant)
