"""``Image.run_function``: a function that is called while the image is built.

What it depends on is its own source, that of functions of its module that it uses, the values of
plain globals, and its arguments. So other changes of the file do not download a model again.
"""

from __future__ import annotations

import base64
import hashlib
import inspect
import pickle
import sys
import types
from typing import TYPE_CHECKING

from hostd.errors import InvalidError, SerializationError

if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from hostd.sdk.source import Entry
    from hostd.sdk.upload import Contents

_PLAIN = (int, float, str, bytes, bool, tuple, frozenset, type(None))


class BuildCall:
    """The call as a step that is resolved when the image is built."""

    __slots__ = ("_args", "_fields", "_force", "_kwargs", "_raw")

    def __init__(
        self,
        raw: Callable[..., Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        *,
        fields: dict[str, object],
        force: bool,
    ) -> None:
        raw = getattr(raw, "_hostd_raw", raw)
        if not inspect.isfunction(raw) or raw.__name__ == "<lambda>":
            raise InvalidError(
                f"run_function was given {raw!r:.80}, expected a function with a name"
            )
        self._raw = raw
        self._args = args
        self._kwargs = kwargs
        self._fields = fields
        self._force = force

    @property
    def is_sent_as_bytecode(self) -> bool:
        """Whether the step cannot import the function, as with one of a notebook or nested one."""
        from hostd.sdk.entry_module import container_name

        return not container_name(self._raw.__module__) or "<locals>" in self._raw.__qualname__

    def describe(self) -> str:
        """What a message calls it."""
        return f"run_function({self._raw.__name__})"

    def entries(self) -> list[Entry]:
        """The source of its module."""
        from hostd.sdk.source import of_module

        return of_module(self._raw.__module__)

    def resolve(self, contents: Contents) -> dict[str, object]:
        """The build step; the source is noted for upload.

        Raises:
            SerializationError: an argument cannot be pickled.
        """
        from hostd.sdk.entry_module import container_name

        module = "" if self.is_sent_as_bytecode else container_name(self._raw.__module__)
        try:
            if module:
                data = pickle.dumps((self._args, self._kwargs), protocol=4)
            else:
                import cloudpickle

                from hostd.sdk.reference import ByValue

                data = cloudpickle.dumps((self._raw, self._args, self._kwargs), protocol=4)
                data = pickle.dumps(ByValue(data), protocol=4)
        except (pickle.PicklingError, TypeError, AttributeError) as error:
            text = f"the arguments of {self.describe()} cannot be pickled: {error}"
            raise SerializationError(text) from None
        return {
            "op": "call",
            "module": module,
            "function": self._raw.__qualname__,
            "data": base64.b64encode(data).decode(),
            "files": contents.describe(self.entries()) if module else [],
            "identity": self._identity(),
            **self._fields,
            "force": self._force,
        }

    def _identity(self) -> str:
        hasher = hashlib.sha256(repr((self._args, sorted(self._kwargs.items()))).encode())
        seen: set[object] = set()
        waiting: list[types.FunctionType] = [self._raw]
        while waiting:
            function = waiting.pop()
            if function in seen:
                continue
            seen.add(function)
            hasher.update(_source(function).encode())
            for name in _names(function.__code__):
                value = getattr(function.__globals__.get(name), "_hostd_raw", None)
                value = value or function.__globals__.get(name)
                if isinstance(value, _PLAIN):
                    hasher.update(f"{name}={value!r}".encode())
                elif inspect.isfunction(value) and value.__module__ == self._raw.__module__:
                    waiting.append(value)
        return hasher.hexdigest()


def _names(code: types.CodeType) -> list[str]:
    """Global names that code uses, nested functions included, in order."""
    found = list(code.co_names)
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            found += _names(constant)
    return found


def _source(function: types.FunctionType) -> str:
    try:
        return inspect.getsource(function)
    except (OSError, TypeError):
        # A prompt: its bytecode, which another Python would not run anyway.
        return (
            f"{sys.version_info[:2]} {function.__code__.co_code!r} {function.__code__.co_consts!r}"
        )
