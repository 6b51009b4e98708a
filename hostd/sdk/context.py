"""Where this code runs: on a client or in a container, and for which input."""

from __future__ import annotations

import os
import sys

from hostd.errors import InvalidError
from hostd.sdk.arguments import is_name

REMOTE_VARIABLE = "HOSTD_IS_REMOTE"
"""Set to 1 in every container that hostd starts."""


def is_local() -> bool:
    """Whether this runs outside hostd's containers: on a laptop, in a notebook, in a test."""
    return os.environ.get(REMOTE_VARIABLE) != "1"


def is_modal() -> bool:
    """Whether this program runs under the name ``modal`` (``as_modal.py``)."""
    return os.environ.get("HOSTD_AS_MODAL") == "1"


def environment_of(name: str | None) -> str:
    """The environment that is meant: the argument, HOSTD_ENVIRONMENT, the context's, ``main``.

    Under the name ``modal``, MODAL_ENVIRONMENT comes before HOSTD_ENVIRONMENT.

    Raises:
        InvalidError: it is no name.
    """
    name = name or (os.environ.get("MODAL_ENVIRONMENT") if is_modal() else None)
    found = name or os.environ.get("HOSTD_ENVIRONMENT") or configured_environment() or "main"
    if not is_name(found):
        raise InvalidError(
            f"environment is {found!r:.80}, expected a name such as main or dev",
            hint="it comes from environment_name=, HOSTD_ENVIRONMENT, the project or the context",
        )
    return found


def configured_environment() -> str:
    """The environment of the project or of the context in use; empty: they name none."""
    from hostd.sdk.contexts import current

    return current().environment if is_local() else ""


def current_input_id() -> str | None:
    """The id of the input that this container works on; None outside an input."""
    return _of_runner("input_id")


def current_function_call_id() -> str | None:
    """The id of the call whose input this container works on; None outside an input."""
    return _of_runner("call_id")


def stop_fetching_inputs() -> None:
    """Let this container finish the inputs that it runs, and have a new one take the others.

    Raises:
        InvalidError: this code does not run in a function's container.
    """
    runner = sys.modules.get("hostd.runner.context")
    if runner is None or is_local():
        raise InvalidError(
            "stop_fetching_inputs() works only in a function's container",
            hint="call it in code that runs with remote(), or check hostd.is_local() first",
        )
    vars(runner)["is_retiring"] = True


def _of_runner(name: str) -> str | None:
    # The runner has loaded this module already; where it has not, there is no input.
    runner = sys.modules.get("hostd.runner.context")
    scope = getattr(runner, "scope", None)
    if scope is not None:  # Inputs run side by side, each in a context of its own.
        ids = scope.get(None)
        return None if ids is None else ids[name == "input_id"]
    value = getattr(runner, name, None)
    return value if isinstance(value, str) else None


def is_interactive() -> bool:
    """Whether definitions come from a prompt or a notebook, where redefining is how people work."""
    if getattr(sys, "ps1", None) is not None:
        return True
    ipython = sys.modules.get("IPython")
    return ipython is not None and ipython.get_ipython() is not None
