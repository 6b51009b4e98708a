"""One run of an app: build its images, upload its code, create it, call it, stop it."""

from __future__ import annotations

import json
import os
import sys
from contextlib import closing
from typing import TYPE_CHECKING

from hostd.errors import AlreadyExistsError, ConflictError, Error, InvalidError
from hostd.sdk.asking import ask
from hostd.sdk.attached import resolved
from hostd.sdk.building import build_steps
from hostd.sdk.calling import Target
from hostd.sdk.client import Client
from hostd.sdk.context import environment_of
from hostd.sdk.early_stream import EarlyStream
from hostd.sdk.entry_module import bring_script, container_name
from hostd.sdk.image_entrypoint import warn_if_unused
from hostd.sdk.images.pinning import pinned
from hostd.sdk.interrupting import if_unwanted, in_steps
from hostd.sdk.mistakes import print_notes_of_uncaught_errors
from hostd.sdk.output import default_observer
from hostd.sdk.payload import pack_function
from hostd.sdk.pythons.image_choice import OWN_PYTHON, ImageChoice
from hostd.sdk.recipe import build_request
from hostd.sdk.source import Entry, of_function
from hostd.sdk.steady import SteadyStream
from hostd.sdk.upload import Contents
from hostd.sdk.waiting import finish
from hostd.sdk.work_needs import WorkNeeds
from hostd.shared.default_image import DEBIAN_PYTHON

if TYPE_CHECKING:
    from types import TracebackType
    from typing import Any

    from hostd.sdk.app import App
    from hostd.sdk.function import Function
    from hostd.sdk.image import Image
    from hostd.sdk.output import Observer
    from hostd.sdk.stream import Stream
    from hostd.sdk.waiting import Steps

STOP_TIMEOUT_S = 10.0
"""Of the request that stops the app; the end of the stream stops it anyway."""
FLUSH_TIMEOUT_S = 1.0


class AppRun:
    """What ``app.run()`` returns: a context manager, also an asynchronous one."""

    def __init__(
        self,
        app: App,
        *,
        name: str,
        client: Client | None,
        observer: Observer | None,
        is_detached: bool = False,
        environment: str | None = None,
    ) -> None:
        self._app = app
        self._is_detached = is_detached
        self._environment = environment
        self._name = name
        self.client = client
        self._observer = observer

    def __enter__(self) -> App:
        return finish(self._start())

    def _start(self) -> Steps[App]:
        if self._app.session is not None:
            raise InvalidError(f"app {self._name} is running already")
        if os.environ.get("HOSTD_LOCAL") == "1":
            return self._app  # Calls run in this process.
        client = self.client or Client.from_env()
        observer = self._observer or default_observer()
        session = Session(
            self._app,
            self._name,
            client,
            observer,
            is_detached=self._is_detached,
            environment=self._environment,
        )
        try:
            yield from session.start()
        except BaseException:
            client.close()
            raise
        if_unwanted(lambda: session.stop("its client was cancelled while the app started"))
        return self._app

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if self._app.session is not None:
            self._app.session.stop(_reason(error))

    async def __aenter__(self) -> App:
        app: App = (await in_steps(self._start())).result
        return app

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        import asyncio

        # Also when this task is cancelled: the app must not go on running.
        work = asyncio.get_running_loop().run_in_executor(None, self.__exit__, kind, error, None)
        await asyncio.shield(work)


class Session:
    """A running app on the side of its client."""

    def __init__(
        self,
        app: App,
        name: str,
        client: Client,
        observer: Observer,
        *,
        is_detached: bool = False,
        environment: str | None = None,
    ) -> None:
        self._app = app
        self._name = name
        self._is_detached = is_detached
        self._environment = environment_of(environment)
        self.client = client
        self._observer = observer
        self._contents = Contents()
        self._images = ImageChoice()
        self._functions = list(app.registered_functions.values())
        self._stream: SteadyStream | None = None
        self.app_id = ""

    def start(self) -> Steps[None]:
        """Make every function callable.

        Raises:
            Error: an image cannot be built, a file cannot be read, the host refuses.
        """
        print_notes_of_uncaught_errors()
        with closing(EarlyStream(self._connect)) as early:
            if self.client.url:
                early.begin()
            specs = yield from self.prepare(waits_for_copies=False)
            # First the stream, then the app: from its first moment on the app has an owner.
            self._stream = early.take()
        try:
            self._create(specs)
        except BaseException:
            self._stream.close()
            raise

    def prepare(self, *, waits_for_copies: bool = True) -> Steps[list[dict[str, object]]]:
        """Build images and upload code; what the host must know of the functions."""
        if any(f.includes_source and f.__module__ == "__main__" for f in self._functions):
            bring_script()
        image_ids = yield from self._build_images(waits_for_copies=waits_for_copies)
        specs = [self._spec(function, image_ids) for function in self._functions]
        self._contents.upload(self.client, self._observer)
        return specs

    @property
    def files(self) -> list[str]:
        """Local files that the app is made of, once it was prepared."""
        return self._contents.files

    def stop(self, reason: str = "completed") -> None:
        """End the app and the stream; calls that are still open fail."""
        self._app.session = None
        for function in self._functions:
            function.target = None
        assert self._stream is not None
        try:
            if self._stream.error is None:
                # What was cancelled last must be on its way before the connection closes.
                self._stream.flush(FLUSH_TIMEOUT_S)
                if not self._is_detached:
                    self._warn_of_spawned_calls(self._stream)
                    self._request_stop(reason)
        finally:
            # Also when Ctrl-C comes a second time: this alone stops the app.
            self._stream.close()
            self.client.close()
        self._observer.stopped(self.app_id)

    def _warn_of_spawned_calls(self, stream: SteadyStream) -> None:
        if stream.spawned:
            from hostd.sdk.spawning import warn_of_unfinished

            warn_of_unfinished(stream, STOP_TIMEOUT_S)

    def _tell_of_map(self, function: str, call_id: str) -> None:
        text = f"the map of {function} keeps its results · hostctl attach {call_id}"
        if (say := getattr(self._observer, "say", None)) is not None:
            say(text)
        else:
            sys.stderr.write(f"{text}\n")

    def _request_stop(self, reason: str) -> None:
        try:
            path = f"/api/v1/apps/{self.app_id}/stop"
            self.client.request("POST", path, {"reason": reason}, timeout=STOP_TIMEOUT_S)
        except Error:
            return  # The end of the stream stops the app as well.
        assert self._stream is not None
        self._stream.rest()

    # --- the steps of start -------------------------------------------------------------------

    def _connect(self) -> SteadyStream:
        return SteadyStream(
            self.client, on_logs=self._observer.logs, on_container=self._observer.container
        )

    def _build_images(self, *, waits_for_copies: bool) -> Steps[dict[int, str]]:
        """The id of each function's image, by the identity of the function."""
        images: dict[int, Image] = {}
        for function in self._functions:
            image, work = self._images.of(function), WorkNeeds("function", function.fields)
            if id(image) not in images:
                images[id(image)] = yield from pinned(
                    self.client, image, self._observer, self._environment, work=work
                )
        requests = {
            key: build_request(image, self._contents, self.client, self._environment)
            for key, image in images.items()
        }
        self._contents.upload(self.client, self._observer)
        texts = {key: json.dumps(request, sort_keys=True) for key, request in requests.items()}
        built: dict[tuple[str, str], str] = {}
        found, needs_matter = {}, False
        for function in self._functions:
            image, work = self._images.of(function), WorkNeeds("function", function.fields)
            text, needs = texts[id(image)], json.dumps(work.record, sort_keys=True)
            if (text, needs if needs_matter else "") not in built:
                image_id = yield from build_steps(
                    self.client,
                    requests[id(image)],
                    self._observer,
                    image,
                    image=len(built) + 1,
                    images=max(len(requests), len(built) + 1),
                    mode=None if waits_for_copies else "local",
                    work=work,
                )
                needs_matter = needs_matter or work.can_matter
                built[text, needs if needs_matter else ""] = image_id
                warn_if_unused(self.client, image, image_id)
            found[id(function)] = built[text, needs if needs_matter else ""]
            if not image.attached:
                image._built_id = found[id(function)]
        return found

    def _spec(
        self, function: Function[Any, Any, Any], image_ids: dict[int, str]
    ) -> dict[str, object]:
        """The FunctionSpec record of a function; its code is noted for upload."""
        raw = function.get_raw_f()
        spec: dict[str, object] = {
            **resolved(function.fields, self.client, self._environment),
            "name": function.name,
            "image_id": image_ids[id(function)],
            "is_generator": function.is_generator,
        }
        entries: list[Entry] = of_function(function)
        spec["source"] = self._contents.describe(entries)
        if function.is_serialized or OWN_PYTHON != DEBIAN_PYTHON:
            spec["python_version"] = OWN_PYTHON  # The runner's hints also name it.
        if function.is_serialized:
            spec["serialized"] = self._contents.add_bytes(pack_function(raw, function.name))
        else:
            spec["module"] = container_name(raw.__module__)
            spec["qualname"] = raw.__qualname__
        return spec

    def _create(self, specs: list[dict[str, object]]) -> None:
        assert self._stream is not None
        request: dict[str, Any] = {
            "name": self._name,
            "environment": self._environment,
            "functions": specs,
            "tags": self._app.tags,
        }
        request.update(ids_of(self._request_app(request)))
        self.app_id, ids = request["id"], request["function_ids"]
        self._stream.attach(self.app_id, owns=not self._is_detached)
        for function in self._functions:
            function.target = Target(self._stream, ids[function.name])

        def revive(stream: Stream) -> dict[str, str]:
            """Make the app again where it is not known; the functions' old ids to new ones."""
            if self._is_detached:
                stream.attach(self.app_id, owns=False)
                return {}
            request.update(create_again(self.client, request))
            self.app_id, found = request["id"], request["function_ids"]
            stream.attach(self.app_id)
            return {ids[name]: found[name] for name in ids}

        self._stream.revive = revive
        if self._is_detached:
            self._stream.on_detached_map = self._tell_of_map
        self._app.session = self
        self._observer.running(self.app_id, self._name)

    def _request_app(self, request: dict[str, Any]) -> Any:
        if self._is_detached:
            detached = {**request, "kind": "detached"}
            return ask(self.client, "POST", "/api/v1/deployments", detached)["app"]
        return ask(self.client, "POST", "/api/v1/apps", request)


def ids_of(info: dict[str, Any]) -> dict[str, Any]:
    """The fields by which a request says that it means this running app."""
    return {"id": info["id"], "function_ids": {f["name"]: f["id"] for f in info["functions"]}}


def create_again(client: Client, request: dict[str, Any]) -> dict[str, Any]:
    """Make an app where it is not known, under its ``ids_of`` if that can be; those it has now."""
    try:
        return ids_of(ask(client, "POST", "/api/v1/apps", request))
    except (AlreadyExistsError, ConflictError):  # It was stopped with the connection.
        fresh = {key: value for key, value in request.items() if key not in ("id", "function_ids")}
        return ids_of(ask(client, "POST", "/api/v1/apps", fresh))


def _reason(error: BaseException | None) -> str:
    """Why an app ends; without the message of an exception, which viewers would read."""
    return "completed" if error is None else f"its client ended with {type(error).__name__:.100}"
