"""How often and when a failed input runs again."""

from __future__ import annotations

from hostd.errors import InvalidError
from hostd.sdk.arguments import checked_class
from hostd.sdk.context import is_modal

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

RETRIES_MAX = 100


@checked_class
class Retries:
    """A policy: retry n waits ``initial_delay * backoff_coefficient ** (n - 1)`` seconds.

    The wait is at least 1 s and at most ``max_delay``. Timeouts count as failures; a container that
    is lost with its host does not use up a retry.

    With ``retry_for`` only these exceptions of the function, and those derived from them, are worth
    another attempt; those in ``no_retry_for`` never are.
    """

    __slots__ = (
        "backoff_coefficient",
        "initial_delay",
        "max_delay",
        "max_retries",
        "no_retry_for",
        "retry_for",
    )

    def __init__(
        self,
        *,
        max_retries: int,
        backoff_coefficient: float = 2.0,
        initial_delay: float = 1.0,
        max_delay: float = 60.0,
        retry_for: Sequence[type[BaseException]] = (),
        no_retry_for: Sequence[type[BaseException]] = (),
    ) -> None:
        if is_modal() and isinstance(max_retries, int) and max_retries > RETRIES_MAX:
            from hostd.sdk.modal_names.differences import warn

            warn(f"max_retries is {max_retries}: an input is retried {RETRIES_MAX} times at most")
            max_retries = RETRIES_MAX
        _check("max_retries", max_retries, 0, RETRIES_MAX)
        _check("backoff_coefficient", backoff_coefficient, 1, 10)
        _check("initial_delay", initial_delay, 0, 60)
        _check("max_delay", max_delay, 1, 60)
        self.max_retries = max_retries
        self.backoff_coefficient = backoff_coefficient
        self.initial_delay = initial_delay
        self.max_delay = max_delay
        self.retry_for = _exceptions("retry_for", retry_for)
        self.no_retry_for = _exceptions("no_retry_for", no_retry_for)

    def fields(self) -> dict[str, object]:
        """The policy as the API takes it."""
        return {
            "max_retries": self.max_retries,
            "backoff_coefficient": float(self.backoff_coefficient),
            "initial_delay_s": float(self.initial_delay),
            "max_delay_s": float(self.max_delay),
            "retry_for": [name for each in self.retry_for for name in _names(each)],
            "no_retry_for": [name for each in self.no_retry_for for name in _names(each)],
        }

    def __repr__(self) -> str:
        return (
            f"Retries(max_retries={self.max_retries}, "
            f"backoff_coefficient={self.backoff_coefficient}, "
            f"initial_delay={self.initial_delay}, max_delay={self.max_delay})"
        )


def retries_of(given: int | Retries | None) -> Retries | None:
    """The policy that a ``retries=`` argument means: n alone is n retries, one second apart.

    Raises:
        InvalidError: it is neither, or out of range.
    """
    if given is None or isinstance(given, Retries):
        return given
    if isinstance(given, bool) or not isinstance(given, int):
        raise InvalidError(f"retries is {given!r:.80}, expected a number or hostd.Retries(...)")
    return Retries(max_retries=given, backoff_coefficient=1.0)


def _exceptions(name: str, given: object) -> tuple[type[BaseException], ...]:
    found = tuple(given) if isinstance(given, (tuple, list)) else (given,)
    for each in found:
        if not isinstance(each, type) or not issubclass(each, BaseException):
            raise InvalidError(f"retries: {name} has {each!r:.80}, expected classes of exceptions")
    return found


def _names(kind: type[BaseException]) -> list[str]:
    """What the container may call it: a script is a module there."""
    from hostd.sdk.entry_module import container_name

    if kind.__module__ == "builtins":
        return [kind.__qualname__]
    module = container_name(kind.__module__)
    own = [kind.__qualname__] if kind.__module__ == "__main__" else []
    return own if module is None else [*own, f"{module}.{kind.__qualname__}"]


def _check(name: str, value: float, low: float, high: float) -> None:
    kinds = (int,) if name == "max_retries" else (int, float)
    if isinstance(value, bool) or not isinstance(value, kinds) or not low <= value <= high:
        raise InvalidError(f"retries: {name} is {value!r:.80}, expected {low} to {high}")
