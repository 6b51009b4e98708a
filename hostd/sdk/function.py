"""Function: a Python function that runs in containers.

The object replaces the function in the user's module. Its methods ``remote``, ``map`` and so on
load the calling code when they are first used: in a container, where nobody calls, they cost
nothing.
"""

from __future__ import annotations

from hostd.errors import InvalidError
from hostd.sdk.arguments import checked, refusing, with_modal_keywords
from hostd.sdk.context import is_local
from hostd.sdk.generic import Generic, L_co, P, R_co, Y_co, overload
from hostd.sdk.twin import Both, both

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import (
        AsyncIterable,
        AsyncIterator,
        Callable,
        Iterable,
        Iterator,
        Mapping,
        Sequence,
    )
    from typing import Any, Literal, NoReturn, Union

    from typing_extensions import Concatenate

    from hostd.sdk.app import App
    from hostd.sdk.calling import Target
    from hostd.sdk.client import Client
    from hostd.sdk.function_call import FunctionCall
    from hostd.sdk.image import Image
    from hostd.sdk.logs import Logs
    from hostd.sdk.options import Request
    from hostd.sdk.retries import Retries
    from hostd.sdk.variation import FunctionAutoscalerManager, FunctionStats

    Inputs = Union[Iterable[Any], AsyncIterable[Any]]

CO_GENERATOR, CO_ASYNC_GENERATOR = 0x20, 0x200
"""Flags of code objects; the module ``inspect`` costs too much to import for two numbers."""
_LATER = frozenset(["keep_warm"])


@refusing("from_id", "info", "metrics", "stats")
class Function(Generic[P, R_co, L_co]):
    """A function of an app; made by ``@app.function()``."""

    def __init__(
        self,
        raw: Callable[P, L_co],
        *,
        app: App,
        name: str,
        image: Image | None = None,
        fields: dict[str, object] | None = None,
        is_generator: bool | None = None,
        is_serialized: bool = False,
        includes_source: bool = True,
    ) -> None:
        self._raw = raw
        self.app = app
        self.name = name
        self._image = image
        self.fields = fields or {}
        """What ``@app.function`` said, in the API's words (see ``hostd/sdk/options.py``)."""
        self.is_generator = makes_generator(raw) if is_generator is None else is_generator
        self.is_serialized = is_serialized
        self.includes_source = includes_source
        self.target: Target | None = None
        """Where calls go while the app runs."""
        self.deployed_as: tuple[Client | None, str] | None = None
        """Where they go otherwise, once ``app.deploy()`` has published it: client and id."""
        self.base: Function[Any, Any, Any] | None = None
        """Of a variant or a method: the function or class that it is one of."""
        self.remote: Remote[P, R_co] = Remote(self)
        self.map: Map[R_co] = Map(self)
        self.spawn: Spawn[P, R_co] = Spawn(self)
        self.spawn_map: SpawnMap[R_co] = SpawnMap(self)
        self.experimental_spawn_map = self.spawn_map
        self.starmap: Starmap[R_co] = Starmap(self)
        self.for_each: ForEach = ForEach(self)
        for attribute in ("__module__", "__name__", "__qualname__", "__doc__"):
            setattr(self, attribute, getattr(raw, attribute, None))

    @property
    def __wrapped__(self) -> Callable[P, L_co]:
        return self._raw

    @property
    def image(self) -> Image | None:
        """Its own image, or the app's."""
        return self._image if self._image is not None else self.app.image

    @property
    def _hostd_raw(self) -> Callable[P, L_co]:
        """The user's function; the runner takes it from here when it serves this function.

        An import that ``image.imports()`` let pass is due now: it was for this container.
        """
        image = self.image
        if image is not None and image.import_error is not None and not is_local():
            raise image.import_error
        return self._raw

    @property
    def local(self) -> Callable[P, L_co]:
        """The function itself: ``f.local(x)`` runs it in this process."""
        return self._raw

    @property
    def remote_gen(self: Function[P, Iterator[Y_co], Any]) -> RemoteGen[P, Y_co]:
        """Run a generator function in a container; its values arrive as it yields them."""
        return RemoteGen(self)

    @property
    def logs(self) -> Logs:
        """What its containers wrote; of a method or a variant, all of its class or function."""
        from hostd.sdk.variation import logs_of

        return logs_of(self)

    @property
    def object_id(self) -> str:
        """Its id, while its app runs or is deployed."""
        from hostd.sdk.calling import target_of

        return target_of(self).function_id

    @property
    def client(self) -> Client:
        """Of the host that runs it."""
        from hostd.sdk.calling import target_of
        from hostd.sdk.variation import client_of

        return client_of(target_of(self))

    @property
    def autoscaler(self) -> FunctionAutoscalerManager:
        """How many containers it may have: ``settings()`` and ``update(…)``."""
        from hostd.sdk.variation import FunctionAutoscalerManager

        return FunctionAutoscalerManager(self)

    @both
    def hydrate(self) -> Any:
        """Make sure now that it can be called; the function itself."""
        _ = self.object_id, self.is_generator
        return self

    @both
    def get_dashboard_url(self) -> str:
        """Its page in the web UI."""
        from hostd.sdk.dashboard import page_url

        found = self.client.request("GET", f"/api/v1/functions/{self.object_id}")
        return page_url(self.client, f"/apps/{found['app_id']}/{found['name']}")

    @staticmethod
    @checked
    def from_name(
        app_name: str,
        name: str,
        *,
        version: int | None = None,
        environment_name: str | None = None,
        client: Client | None = None,
    ) -> Function[Any, Any, Any]:
        """A function of a deployed app; the host is asked when it is first used."""
        from hostd.sdk.deployed import DeployedFunction

        return DeployedFunction(
            app_name, name, version=version, environment=environment_name, client=client
        )

    @both
    def get_web_url(self) -> str:
        """Where its web endpoint is, while its app runs."""
        from hostd.sdk.web_url import web_url

        return web_url(self)

    @with_modal_keywords
    def with_options(  # noqa: PLR0913 - Modal's keywords
        self,
        *,
        cpu: Request = None,
        memory: Request = None,
        gpu: str | Sequence[str] | None = None,
        gpu_memory: int | str | None = None,
        env: Mapping[str, str | None] | None = None,
        secrets: Sequence[object] | None = None,
        volumes: Mapping[str, object] | None = None,
        retries: int | Retries | None = None,
        max_containers: int | None = None,
        buffer_containers: int | None = None,
        scaledown_window: int | None = None,
        timeout: float | None = None,
        cloud: str | None = None,
        region: str | Sequence[str] | None = None,
        routing_region: str | None = None,
    ) -> Function[P, R_co, L_co]:
        """The same function with other options, in containers of its own.

        What is given replaces what the function has: ``env``, ``secrets``, ``volumes`` as a whole,
        and ``gpu`` and ``gpu_memory`` together.
        """
        given = {name: value for name, value in locals().items() if name != "self"}
        from hostd.sdk.options import function_fields
        from hostd.sdk.variation import varied

        return varied(self, function_fields("with_options", given), {})

    def with_concurrency(
        self, *, max_inputs: int, target_inputs: int | None = None
    ) -> Function[P, R_co, L_co]:
        """The same function, its containers running several inputs side by side."""
        from hostd.sdk.marks import concurrency_fields
        from hostd.sdk.variation import varied

        return varied(self, concurrency_fields(max_inputs, target_inputs), {})

    def with_batching(self, *, max_batch_size: int, wait_ms: int) -> Function[..., Any, L_co]:
        """The same function, getting lists of inputs and returning lists."""
        from hostd.sdk.marks import batch_fields
        from hostd.sdk.variation import varied

        return varied(self, batch_fields(max_batch_size, wait_ms), {})

    @both
    def update_autoscaler(
        self,
        *,
        min_containers: int | None = None,
        max_containers: int | None = None,
        buffer_containers: int | None = None,
        scaledown_window: float | None = None,
    ) -> None:
        """Change how many containers the running function has, until it is deployed again."""
        from hostd.sdk.options import scaling_fields
        from hostd.sdk.variation import update_autoscaler

        fields = scaling_fields(min_containers, max_containers, buffer_containers, scaledown_window)
        update_autoscaler(self, fields)

    @both
    def get_current_stats(self) -> FunctionStats:
        """How many inputs wait and run now, and in how many containers."""
        from hostd.sdk.variation import current_stats

        return current_stats(self)

    def suffix(self, client: Client) -> str:
        """What the reference of a variant or method says beyond that of ``base``."""
        raise NotImplementedError

    def get_raw_f(self) -> Callable[P, L_co]:
        """The function that was decorated."""
        return self._raw

    def __call__(self, *args: Any, **kwargs: Any) -> NoReturn:
        """Refused: it would not say where to run."""
        raise InvalidError(
            f"function {self.name} was called directly",
            hint=f"{self.name}.remote(...) runs it in a container, {self.name}.local(...) here",
        )

    def __getattr__(self, name: str) -> Any:
        if name in _LATER:
            raise AttributeError(f"Function.{name} is not supported yet")
        raise AttributeError(f"Function has no attribute {name!r}")

    def __repr__(self) -> str:
        return f"<hostd.Function {self.name} of app {self.app.name}>"

    def __reduce__(self) -> tuple[Any, ...]:
        from hostd.sdk.reference import reduce_function

        return reduce_function(self)


def makes_generator(raw: Any) -> bool:
    """Whether calling a function gives a generator, as far as its code object tells."""
    code = getattr(raw, "__code__", None)
    return code is not None and bool(code.co_flags & (CO_GENERATOR | CO_ASYNC_GENERATOR))


class _Method:
    """A method of a Function that also has an ``aio`` form."""

    __slots__ = ("_function",)

    def __init__(self, function: Function[Any, Any, Any]) -> None:
        self._function = function


class Remote(_Method, Generic[P, R_co]):
    """``f.remote(...)``: run it in a container and wait for its result."""

    __slots__ = ()

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Run it; raises what the function raised, with the frames of the container."""
        from hostd.sdk.calling import call

        return call(self._function, args, kwargs)  # type: ignore[no-any-return]  # a pickled R

    async def aio(self, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """The same without blocking the event loop; cancelling the task cancels the call."""
        from hostd.sdk.calling import call_async

        return await call_async(self._function, args, kwargs)  # type: ignore[no-any-return]  # as above


class Spawn(_Method, Generic[P, R_co]):
    """``f.spawn(...)``: begin a call that runs to its end, whatever happens to this process."""

    __slots__ = ()

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> FunctionCall[R_co]:
        """Return when the cluster has the call for certain; ``get()`` waits for its result."""
        from hostd.sdk.spawning import spawn

        return spawn(self._function, args, kwargs)

    async def aio(self, *args: P.args, **kwargs: P.kwargs) -> FunctionCall[R_co]:
        """The same without blocking the event loop."""
        from hostd.sdk.spawning import spawn_async

        return await spawn_async(self._function, args, kwargs)

    @property
    def once(self) -> Both[Concatenate[str, P], FunctionCall[R_co]]:
        """``once(key, ...)``: only the first time with this key; later it gives that first call.

        Keys belong to the function and are kept as long as the call.
        """
        from hostd.sdk.spawning import spawn

        def once(key: str, /, *args: P.args, **kwargs: P.kwargs) -> FunctionCall[R_co]:
            return spawn(self._function, args, kwargs, key=key)

        once.__qualname__ = f"{self._function.name}.spawn.once"
        return Both(once)


class SpawnMap(_Method, Generic[R_co]):
    """``f.spawn_map(xs, ys, ...)``: one call with an input per zipped element, as ``spawn``."""

    __slots__ = ()

    def __call__(
        self, *input_iterators: Iterable[Any], kwargs: Mapping[str, Any] = {}
    ) -> FunctionCall[R_co]:
        """Return when the cluster has all inputs; ``iter()`` gives the results in order."""
        from hostd.sdk.pump import zipped
        from hostd.sdk.spawning import spawn_map

        return spawn_map(self._function, zipped(input_iterators), dict(kwargs))

    async def aio(
        self, *input_iterators: Iterable[Any], kwargs: Mapping[str, Any] = {}
    ) -> FunctionCall[R_co]:
        """The same without blocking the event loop."""
        from hostd.sdk.interrupting import in_thread

        # With the context of this task, which says whose input makes the call.
        call: FunctionCall[R_co] = await in_thread(lambda: self(*input_iterators, kwargs=kwargs))
        return call


class RemoteGen(_Method, Generic[P, Y_co]):
    """``f.remote_gen(...)``: the values of a generator function, as they are yielded."""

    __slots__ = ()

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Iterator[Y_co]:
        """Iterate over the values; leaving the iteration cancels the call."""
        from hostd.sdk.generating import generate

        return generate(self._function, args, kwargs)

    def aio(self, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[Y_co]:
        """The same for ``async for``."""
        from hostd.sdk.generating import generate_async

        return generate_async(self._function, args, kwargs)


class Map(_Method, Generic[R_co]):
    """``f.map(xs, ys, ...)``: one call per zipped element, spread over containers."""

    __slots__ = ()

    @overload
    def __call__(
        self,
        *input_iterators: Iterable[Any],
        kwargs: Mapping[str, Any] = ...,
        order_outputs: bool = ...,
        return_exceptions: Literal[False] = ...,
        progress: bool = ...,
    ) -> Iterator[R_co]: ...

    @overload
    def __call__(
        self,
        *input_iterators: Iterable[Any],
        kwargs: Mapping[str, Any] = ...,
        order_outputs: bool = ...,
        return_exceptions: bool,
        progress: bool = ...,
    ) -> Iterator[R_co | Exception]: ...

    @with_modal_keywords
    def __call__(
        self,
        *input_iterators: Iterable[Any],
        kwargs: Mapping[str, Any] = {},
        order_outputs: bool = True,
        return_exceptions: bool = False,
        progress: bool = False,
    ) -> Iterator[Any]:
        """Results in the order of the inputs, or as they finish with ``order_outputs=False``.

        Inputs are taken from the iterators as room for them appears. The first failure raises and
        cancels the rest, unless ``return_exceptions``. ``progress`` shows on standard error how far
        it is.
        """
        from hostd.sdk.mapping import map_inputs
        from hostd.sdk.pump import zipped

        results = map_inputs(
            self._function,
            zipped(input_iterators),
            kwargs=kwargs,
            order_outputs=order_outputs,
            return_exceptions=return_exceptions,
        )
        if not progress:
            return results
        from hostd.sdk.map_progress import total_of, with_progress

        return with_progress(results, self._function.name, total_of(input_iterators))

    @overload
    def aio(
        self,
        *input_iterators: Inputs,
        kwargs: Mapping[str, Any] = ...,
        order_outputs: bool = ...,
        return_exceptions: Literal[False] = ...,
    ) -> AsyncIterator[R_co]: ...

    @overload
    def aio(
        self,
        *input_iterators: Inputs,
        kwargs: Mapping[str, Any] = ...,
        order_outputs: bool = ...,
        return_exceptions: bool,
    ) -> AsyncIterator[R_co | Exception]: ...

    @with_modal_keywords
    def aio(
        self,
        *input_iterators: Inputs,
        kwargs: Mapping[str, Any] = {},
        order_outputs: bool = True,
        return_exceptions: bool = False,
    ) -> AsyncIterator[Any]:
        """The same for ``async for``; the inputs may be async iterators, too."""
        from hostd.sdk.mapping import map_inputs_async
        from hostd.sdk.pump import zipped_async

        return map_inputs_async(
            self._function,
            zipped_async(input_iterators),
            kwargs=kwargs,
            order_outputs=order_outputs,
            return_exceptions=return_exceptions,
        )


class Starmap(_Method, Generic[R_co]):
    """``f.starmap(pairs)``: like map, each input a tuple of arguments."""

    __slots__ = ()

    @overload
    def __call__(
        self,
        input_iterator: Iterable[Iterable[Any]],
        *,
        kwargs: Mapping[str, Any] = ...,
        order_outputs: bool = ...,
        return_exceptions: Literal[False] = ...,
    ) -> Iterator[R_co]: ...

    @overload
    def __call__(
        self,
        input_iterator: Iterable[Iterable[Any]],
        *,
        kwargs: Mapping[str, Any] = ...,
        order_outputs: bool = ...,
        return_exceptions: bool,
    ) -> Iterator[R_co | Exception]: ...

    @with_modal_keywords
    def __call__(
        self,
        input_iterator: Iterable[Iterable[Any]],
        *,
        kwargs: Mapping[str, Any] = {},
        order_outputs: bool = True,
        return_exceptions: bool = False,
    ) -> Iterator[Any]:
        """See ``map``."""
        from hostd.sdk.mapping import map_inputs

        return map_inputs(
            self._function,
            input_iterator,
            kwargs=kwargs,
            order_outputs=order_outputs,
            return_exceptions=return_exceptions,
        )

    @with_modal_keywords
    def aio(
        self,
        input_iterator: Inputs,
        *,
        kwargs: Mapping[str, Any] = {},
        order_outputs: bool = True,
        return_exceptions: bool = False,
    ) -> AsyncIterator[Any]:
        """The same for ``async for``."""
        from hostd.sdk.mapping import map_inputs_async

        return map_inputs_async(
            self._function,
            input_iterator,
            kwargs=kwargs,
            order_outputs=order_outputs,
            return_exceptions=return_exceptions,
        )


class ForEach(_Method):
    """``f.for_each(xs)``: like map, for effects only."""

    __slots__ = ()

    def __call__(
        self,
        *input_iterators: Iterable[Any],
        kwargs: Mapping[str, Any] = {},
        ignore_exceptions: bool = False,
    ) -> None:
        """Wait until every input is done; results are dropped."""
        from hostd.sdk.mapping import map_inputs
        from hostd.sdk.pump import zipped

        for _ in map_inputs(
            self._function,
            zipped(input_iterators),
            kwargs=kwargs,
            order_outputs=False,
            return_exceptions=ignore_exceptions,
        ):
            pass

    async def aio(
        self,
        *input_iterators: Inputs,
        kwargs: Mapping[str, Any] = {},
        ignore_exceptions: bool = False,
    ) -> None:
        """The same without blocking the event loop."""
        from hostd.sdk.mapping import map_inputs_async
        from hostd.sdk.pump import zipped_async

        async for _ in map_inputs_async(
            self._function,
            zipped_async(input_iterators),
            kwargs=kwargs,
            order_outputs=False,
            return_exceptions=ignore_exceptions,
        ):
            pass
