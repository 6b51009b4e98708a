"""Ends by a time limit, as a caller gets them: whether Python's own TimeoutError catches them.

To whoever polls, that class means "not ready yet", so it must not catch a call that has ended. Nor
does it under the name ``modal``. Everywhere else programs written for hostd catch these by it.
"""

from __future__ import annotations

import builtins

from hostd import errors
from hostd.sdk.context import is_modal


class FunctionTimeoutError(errors.FunctionTimeoutError, builtins.TimeoutError):
    """An input ran longer than the function's timeout."""


class OutputExpiredError(errors.OutputExpiredError, builtins.TimeoutError):
    """The result was kept for its retention time and is gone."""


class SandboxTimeoutError(errors.SandboxTimeoutError, builtins.TimeoutError):
    """A sandbox reached its time, or was idle for too long."""


_KINDS = {
    kind.code: kind for kind in (FunctionTimeoutError, OutputExpiredError, SandboxTimeoutError)
}


def for_caller(error: errors.Error, *, is_polled: bool = False) -> errors.Error:
    """The error with which a call or a sandbox has ended, in the class that its caller gets."""
    if not isinstance(error, errors.TimeoutError):
        return error
    kind: type[errors.Error]
    if not is_polled and not is_modal():
        kind = _KINDS.get(error.code, errors.TimeoutError)
    elif error.code in _KINDS:
        kind = errors.BY_CODE[error.code]
    else:  # Its container was not ready in time.
        kind = errors.FunctionTimeoutError
    return kind(error.text, hint=error.hint, **error.fields)
