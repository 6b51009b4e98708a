"""Methods that block, with an ``aio`` twin for event loops: ``x.get()`` and ``await x.get.aio()``.

The twin runs the method in a thread of its own (``interrupting.py``). That is right for a request
that the API answers at once. A method that may wait for long is a generator of steps, and needs no
thread while it waits (``waiting.py``). Calls of functions have their own asynchronous code. Wrong
arguments are refused at once. Imported at definition time, so it loads nothing.
"""

from __future__ import annotations

import sys

from hostd.sdk.arguments import checked
from hostd.sdk.context import is_interactive
from hostd.sdk.generic import Generic

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator
    from typing import Any, TypeVar, Union, overload

    from typing_extensions import Concatenate, ParamSpec

    from hostd.sdk.waiting import Steps, Wait

    P = ParamSpec("P")
    F = TypeVar("F")
    R = TypeVar("R")
    S = TypeVar("S")
else:
    P = R = S = None


def warn_if_in_loop(name: str, method: str) -> None:
    """Warn when a blocking method is about to stop a running event loop."""
    events = sys.modules.get("asyncio.events")
    if events is None or events._get_running_loop() is None or is_interactive():
        return
    import warnings

    from hostd.exception import AsyncUsageWarning

    warnings.warn(
        f"{name}.{method}() blocks the running event loop: use {name}.{method}.aio()",
        AsyncUsageWarning,
        stacklevel=4,
    )


def _warn_user(method: Any) -> None:
    """Not of what the SDK calls on the way: nobody could follow that advice."""
    caller = sys._getframe(1).f_back  # None: the first call of a bare thread
    if caller is not None and caller.f_code is _Twinned.__call__.__code__:
        caller = caller.f_back
    if caller is not None and caller.f_globals.get("__package__") != __package__:
        name, _, own = getattr(method, "__qualname__", "").rpartition(".")
        warn_if_in_loop(name, own)


class Both(Generic[P, R]):
    """A method that can be called, and awaited through ``aio``."""

    def __init__(self, method: Callable[P, R]) -> None:
        self.__wrapped__ = method
        self.__name__ = getattr(method, "__name__", "")
        self.__doc__ = getattr(method, "__doc__", None)

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Do it and wait."""
        _warn_user(self.__wrapped__)
        return self.__wrapped__(*args, **kwargs)

    async def aio(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Do it without blocking the event loop; cancelling the task ends the request."""
        from hostd.sdk.interrupting import in_thread

        result: R = await in_thread(lambda: self.__wrapped__(*args, **kwargs))
        return result


class BothWaiting(Both[P, R]):
    """The same for a method that is a generator of steps."""

    def __init__(self, method: Callable[P, Steps[R]]) -> None:
        super().__init__(method)  # type: ignore[arg-type]  # Only ``steps`` is called.
        self.steps = method

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Do it and wait."""
        from hostd.sdk.waiting import finish

        _warn_user(self.__wrapped__)
        return finish(self.steps(*args, **kwargs))

    async def aio(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Do it without blocking the event loop; cancelling the task ends the request."""
        from hostd.sdk.interrupting import in_steps

        result: R = (await in_steps(self.steps(*args, **kwargs))).result
        return result


class BothIterate(Generic[P, R]):
    """A generator method that can also be iterated with ``async for`` through ``aio``."""

    def __init__(self, method: Callable[P, Iterator[Union[R, Wait]]]) -> None:
        self.__wrapped__ = method
        self.__name__ = getattr(method, "__name__", "")
        self.__doc__ = getattr(method, "__doc__", None)

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Iterator[R]:
        """Iterate, blocking."""
        from hostd.sdk.waiting import values

        _warn_user(self.__wrapped__)
        return values(self.__wrapped__(*args, **kwargs))

    async def aio(self, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[R]:
        """Iterate without blocking the event loop."""
        from hostd.sdk.interrupting import End, in_steps, in_thread

        iterator = await in_thread(lambda: self.__wrapped__(*args, **kwargs))
        while not isinstance(value := await in_steps(iterator), End):
            yield value


class both(Generic[S, P, R]):
    """Give a method of a class its ``aio`` twin."""

    def __init__(self, method: Callable[Concatenate[S, P], R]) -> None:
        self.__wrapped__ = checked(method)
        self.__doc__ = getattr(method, "__doc__", None)

    if TYPE_CHECKING:

        @overload
        def __get__(self, owner: None, kind: type[S]) -> both[S, P, R]: ...
        @overload
        def __get__(self, owner: S, kind: type[S] | None = None) -> Both[P, R]: ...

    def __get__(self, owner: Any, kind: Any = None) -> Any:
        """Bind it to an object, as functions do."""
        if owner is None:
            return self
        return Both(self.__wrapped__.__get__(owner, kind))


class both_waiting(both[S, P, R]):
    """Turn a method that is a generator of steps into a blocking one with an ``aio`` twin."""

    def __init__(self, method: Callable[Concatenate[S, P], Steps[R]]) -> None:
        super().__init__(method)  # type: ignore[arg-type]  # BothWaiting takes out the result.

    if TYPE_CHECKING:

        @overload
        def __get__(self, owner: None, kind: type[S]) -> both_waiting[S, P, R]: ...
        @overload
        def __get__(self, owner: S, kind: type[S] | None = None) -> BothWaiting[P, R]: ...

    def __get__(self, owner: Any, kind: Any = None) -> Any:
        """Bind it to an object, as functions do."""
        if owner is None:
            return self
        return BothWaiting(self.__wrapped__.__get__(owner, kind))


class both_iterate(Generic[S, P, R]):
    """Give a generator method of a class its ``aio`` twin."""

    def __init__(self, method: Callable[Concatenate[S, P], Iterator[Union[R, Wait]]]) -> None:
        self.__wrapped__ = checked(method)
        self.__doc__ = getattr(method, "__doc__", None)

    if TYPE_CHECKING:

        @overload
        def __get__(self, owner: None, kind: type[S]) -> both_iterate[S, P, R]: ...
        @overload
        def __get__(self, owner: S, kind: type[S] | None = None) -> BothIterate[P, R]: ...

    def __get__(self, owner: Any, kind: Any = None) -> Any:
        """Bind it to an object, as functions do."""
        if owner is None:
            return self
        return BothIterate(self.__wrapped__.__get__(owner, kind))


class both_of_class(Generic[P, R]):
    """Give a class method its ``aio`` twin; takes the place of ``classmethod``."""

    def __init__(self, method: Callable[Concatenate[Any, P], R]) -> None:
        self.__wrapped__ = checked(method)
        self.__doc__ = getattr(method, "__doc__", None)

    def __get__(self, owner: object, kind: type[object]) -> Both[P, R]:
        """Bind it to the class."""
        return Both(self.__wrapped__.__get__(kind))


class both_static(Generic[P, R]):
    """Give a function that lives in a class its ``aio`` twin."""

    def __init__(self, function: Callable[P, R]) -> None:
        self._both: Both[P, R] = Both(checked(getattr(function, "__func__", function)))

    def __get__(self, owner: object, kind: Any = None) -> Both[P, R]:
        """The same from the class and from its objects."""
        return self._both


class both_static_waiting(both_static[P, R]):
    """The same for a generator of steps."""

    def __init__(self, function: Callable[P, Steps[R]]) -> None:
        self._both = BothWaiting(checked(getattr(function, "__func__", function)))


def also_in_loops(function: F) -> F:
    """Give ``aio`` to a function or method whose result serves ``async with`` as it is."""
    return _Twinned(function, lambda bound: bound)  # type: ignore[return-value]  # called as it is


def also_awaited(function: F) -> F:
    """Give ``aio`` to a function or method that does not wait."""

    def twin_of(bound: Any) -> Any:
        async def aio(*args: Any, **kwargs: Any) -> Any:
            return bound(*args, **kwargs)

        return aio

    return _Twinned(function, twin_of)  # type: ignore[return-value]  # called as it is


def also_iterated(method: F) -> F:
    """Let the ``aio`` twin of a method that gives a list serve ``async for`` as well."""

    def twin_of(bound: Any) -> Any:
        from hostd.sdk.interrupting import AwaitedList

        return lambda *args, **kwargs: AwaitedList(bound.aio(*args, **kwargs))

    return _Twinned(method, twin_of)  # type: ignore[return-value]  # called as it is


class _Twinned:
    """A function or descriptor, and what makes its ``aio`` twin."""

    def __init__(self, function: Any, twin_of: Callable[[Any], Any]) -> None:
        self.__wrapped__ = function
        self.__doc__ = function.__doc__
        self._twin_of = twin_of

    @property
    def aio(self) -> Any:
        return self._twin_of(self.__wrapped__)

    def __get__(self, owner: object, kind: Any = None) -> _Twinned:
        return _Twinned(self.__wrapped__.__get__(owner, kind), self._twin_of)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self.__wrapped__(*args, **kwargs)
