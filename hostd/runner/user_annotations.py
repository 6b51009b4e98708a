"""Reads the signatures and annotations of people's code, also where a name in them is undefined.

From Python 3.14 on, an annotation is evaluated when somebody asks for it. It may therefore name a
class that is imported only for type checkers, and the usual ways to ask then raise NameError.
"""

from __future__ import annotations

import inspect
import sys
from typing import Any


def signature_of(function: Any) -> inspect.Signature:
    """Return the signature of a function or class."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    else:
        return inspect.signature(function)


def annotations_of(owner: Any) -> dict[str, Any]:
    """Return the annotations of a function or class. An undefined name is a ``ForwardRef``."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format, get_annotations

        return get_annotations(owner, format=Format.FORWARDREF)
    else:
        return dict(getattr(owner, "__annotations__", {}))
