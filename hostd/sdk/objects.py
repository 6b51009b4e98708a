"""What Dict, Queue, Secret and Volume have in common: names, ids, ephemeral lives.

An object made by ``from_name`` is only a name until it is used first; so the same line works in a
module that containers import, too.
"""

from __future__ import annotations

from hostd.errors import InvalidError, NotFoundError
from hostd.sdk.arguments import checked, checked_class
from hostd.sdk.context import environment_of
from hostd.sdk.generic import Generic
from hostd.sdk.options import check_owned_name, flag
from hostd.sdk.twin import also_in_loops, both, both_of_class

TYPE_CHECKING = False
if TYPE_CHECKING:
    from datetime import datetime
    from types import TracebackType
    from typing import Any, TypeVar

    from typing_extensions import Self

    from hostd.sdk.client import Client

    T = TypeVar("T", bound="StoredObject")
else:
    T = None

HEARTBEAT_S = 60.0
"""Five missed ones end an ephemeral object."""


class ObjectInfo:
    """What ``info()`` tells about an object."""

    def __init__(self, record: dict[str, Any]) -> None:
        from datetime import datetime, timezone

        self.name: str | None = None if record["is_ephemeral"] else record["name"]
        self.environment_name: str = record["environment"]
        self.created_by: str | None = record.get("owner") or None
        self.is_live: bool = record.get("is_live", False)
        self.last_used: datetime | None = None
        """Not recorded."""
        self.created_at: datetime = datetime.fromtimestamp(
            record["created_at_us"] / 1e6, tz=timezone.utc
        )

    def __repr__(self) -> str:
        return f"ObjectInfo(name={self.name!r}, created_at={self.created_at!r})"


class Shareable:
    """Something that is its owner's until they share it: an object, an image, an app or work."""

    __slots__ = ()

    def _shared_thing(self) -> tuple[Client, str]:
        """Return the client of the lab that has the thing, and the thing's id."""
        raise NotImplementedError

    @both
    def share(self, *who: str, change: bool = False) -> None:
        """Let these users and ``"@groups"`` read it, or the whole lab if none is named.

        Args:
            change: they may change it too.
        """
        from hostd.sdk.api.sharing import change_sharing

        change_sharing(*self._shared_thing(), who, "change" if change else "read")

    @both
    def unshare(self, *who: str) -> None:
        """End the sharing with these users and ``"@groups"``, or with everybody."""
        from hostd.sdk.api.sharing import change_sharing

        change_sharing(*self._shared_thing(), who, "none")


@checked_class
class StoredObject(Shareable):
    """Base of the classes. Use their ``from_name``, ``from_id`` and ``ephemeral``."""

    _kind = ""
    _live: dict[str, bool] | None = None
    """The settings of a volume that must be live."""

    def __init__(
        self,
        *,
        name: str | None = None,
        object_id: str | None = None,
        environment: str | None = None,
        create_if_missing: bool = False,
        client: Client | None = None,
    ) -> None:
        if name is None and object_id is None:
            cls = type(self).__name__
            raise InvalidError(f"{cls} cannot be made directly", hint=f"use {cls}.from_name(…)")
        self.name = name
        self._object_id = object_id
        self._environment = environment_of(environment) if environment else None
        """None: where the app that uses it runs, else HOSTD_ENVIRONMENT."""
        self._ids: dict[str, str] = {}
        """Of this name, by environment."""
        self._create_if_missing = flag("create_if_missing", create_if_missing)
        self._given_client = client

    @classmethod
    def from_name(
        cls,
        name: str,
        *,
        environment_name: str | None = None,
        create_if_missing: bool = False,
        client: Client | None = None,
    ) -> Self:
        """The object with this name; looked up when it is used first.

        Args:
            name: means your own, and then one that is shared with you; or ``OWNER/NAME``.
            environment_name: where it is; default: where the app that uses it runs, and outside of
                functions HOSTD_ENVIRONMENT, else ``main``.
            create_if_missing: make an empty one when there is none.
            client: of another host than the environment names.
        """
        return cls(
            name=check_owned_name(cls._kind, name),
            environment=environment_name,
            create_if_missing=create_if_missing,
            client=client,
        )

    @classmethod
    def from_id(cls, object_id: str, client: Client | None = None) -> Self:
        """The object with this id."""
        return cls(object_id=object_id, client=client)

    @also_in_loops
    @classmethod
    @checked
    def ephemeral(
        cls, client: Client | None = None, environment_name: str | None = None
    ) -> Ephemeral[Self]:
        """A new object without a name for a ``with`` or ``async with`` block."""
        return Ephemeral(cls, environment_name, client)

    @both_of_class
    def delete(
        cls: type[StoredObject],
        name: str,
        *,
        environment_name: str | None = None,
        client: Client | None = None,
        force: bool = False,
    ) -> None:
        """Delete the object with this name and everything it holds. A warning names its users.

        Raises:
            NotFoundError: there is none.
            ConflictError: it is mounted, or work in the queue needs it and ``force`` is not set.
        """
        import warnings

        found = cls.from_name(name, environment_name=environment_name, client=client)
        path = f"/api/v1/objects/{found.object_id}{'?force=1' if force else ''}"
        for note in found._ask("DELETE", path).get("notes", ()):
            warnings.warn(f"{name} is deleted, and {note}", stacklevel=2)

    @property
    def object_id(self) -> str:
        """The id; asks the host for it the first time.

        Raises:
            NotFoundError: there is no object with this name.
        """
        return self.id_in(environment_of(None))

    @both
    def hydrate(self) -> Any:
        """Look it up, or make it, now and not at its first use; the object itself."""
        self.id_in(environment_of(None))
        return self

    def id_in(self, environment: str) -> str:
        """The id, where a name without an environment of its own means one of this.

        Raises:
            NotFoundError: there is no object with this name.
        """
        if self._object_id is not None:
            return self._object_id
        place = self._environment or environment
        if place not in self._ids:
            wanted = {
                "kind": self._kind,
                "name": self.name,
                "environment": place,
                "create": "if_missing" if self._create_if_missing else "never",
                **({} if self._live is None else {"live": self._live}),
            }
            self._ids[place] = str(self._ask("POST", "/api/v1/objects", wanted)["id"])
        return self._ids[place]

    @both
    def info(self, refresh: bool = False) -> ObjectInfo:
        """Its name and when it was made; the host is asked each time."""
        return ObjectInfo(self._ask("GET", f"/api/v1/objects/{self.object_id}"))

    @property
    def client(self) -> Client:
        """Of the host that has it."""
        return self._client

    @property
    def _client(self) -> Client:
        if self._given_client is None:
            from hostd.sdk.client import Client

            return Client.shared()
        return self._given_client

    def _shared_thing(self) -> tuple[Client, str]:
        return self._client, self.object_id

    def _ask(self, method: str, path: str, body: object = None) -> Any:
        from hostd.sdk.asking import ask

        return ask(self._client, method, path, body)

    def __repr__(self) -> str:
        return f"<hostd.{type(self).__name__} {self.name or self._object_id}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return _restored, (type(self), self.name, self.object_id, self._environment)


def _restored(cls: type[T], name: str | None, object_id: str, environment: str) -> T:
    return cls(name=name, object_id=object_id, environment=environment)


class Ephemeral(Generic[T]):
    """An object that is deleted at the end of its block, or soon after its process has died."""

    def __init__(self, cls: type[T], environment: str | None, client: Client | None) -> None:
        self._cls = cls
        self._environment = environment
        self._client = client
        self._object: T | None = None
        self._stop: Any = None

    def __enter__(self) -> T:
        import threading

        from hostd.sdk.asking import ask
        from hostd.sdk.client import Client

        client = self._client or Client.shared()
        wanted = {"kind": self._cls._kind, "environment": environment_of(self._environment)}
        object_id = ask(client, "POST", "/api/v1/objects", wanted)["id"]
        self._object = self._cls(object_id=object_id, client=self._client)
        self._stop = threading.Event()
        threading.Thread(
            target=self._keep, args=(client, object_id), name="hostd-heartbeat", daemon=True
        ).start()
        return self._object

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        import contextlib

        self._stop.set()
        assert self._object is not None
        with contextlib.suppress(NotFoundError):
            self._object._ask("DELETE", f"/api/v1/objects/{self._object.object_id}")

    async def __aenter__(self) -> T:
        from hostd.sdk.interrupting import in_thread

        return await in_thread(self.__enter__)  # type: ignore[no-any-return]  # a thread's result

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        from hostd.sdk.interrupting import in_thread

        await in_thread(lambda: self.__exit__(kind, error, traceback))

    def _keep(self, client: Client, object_id: str) -> None:
        import contextlib

        from hostd.errors import Error
        from hostd.sdk.asking import ask

        while not self._stop.wait(HEARTBEAT_S):
            # The next one may get through; after five the object is gone.
            with contextlib.suppress(Error):
                ask(client, "POST", "/api/v1/objects/heartbeat", {"ids": [object_id]})


class ObjectManager(Generic[T]):
    """``Dict.objects`` and its like: all objects of a kind."""

    def __init__(self, cls: type[T]) -> None:
        self._cls = cls

    @both
    def create(
        self,
        name: str,
        *,
        allow_existing: bool = False,
        environment_name: str | None = None,
        client: Client | None = None,
    ) -> None:
        """Make one.

        Raises:
            AlreadyExistsError: there is one, and ``allow_existing`` is not set.
        """
        made = self._cls.from_name(name, environment_name=environment_name, client=client)
        wanted = {
            "kind": made._kind,
            "name": name,
            "environment": environment_of(environment_name),
            "create": "if_missing" if allow_existing else "new",
        }
        made._ask("POST", "/api/v1/objects", wanted)

    @both
    def list(
        self,
        *,
        max_objects: int | None = None,
        created_before: datetime | str | None = None,
        environment_name: str = "",
        client: Client | None = None,
    ) -> list[T]:
        """All that have a name, newest first."""
        from hostd.sdk.asking import ask
        from hostd.sdk.client import Client

        environment = environment_of(environment_name)
        path = f"/api/v1/objects?kind={self._cls._kind}&environment={environment}"
        end_us = _moment_us(created_before)
        found = ask(client or Client.shared(), "GET", path)["items"]
        found = [record for record in found if not record["is_ephemeral"]]
        found = [record for record in found if record["created_at_us"] < end_us]
        found.sort(key=lambda record: -record["created_at_us"])
        return [
            self._cls(
                name=r["name"], object_id=r["id"], environment=r["environment"], client=client
            )
            for r in found[:max_objects]
        ]

    @both
    def delete(
        self,
        name: str,
        *,
        allow_missing: bool = False,
        environment_name: str | None = None,
        client: Client | None = None,
        force: bool = False,
    ) -> None:
        """Delete one with everything it holds."""
        try:
            self._cls.delete(name, environment_name=environment_name, client=client, force=force)
        except NotFoundError:
            if not allow_missing:
                raise


def _moment_us(moment: datetime | str | None) -> float:
    """Microseconds since 1970; without a moment: the end of time."""
    from datetime import datetime

    if moment is None:
        return float("inf")
    try:
        found = datetime.fromisoformat(moment) if isinstance(moment, str) else moment
    except ValueError:
        raise InvalidError(
            f"created_before is {moment!r:.80}, expected a date such as 2026-01-31"
        ) from None
    return found.timestamp() * 1e6


class objects_of_class:
    """The class attribute ``objects``: the manager of the class it is read from."""

    def __get__(self, instance: object, owner: type[T]) -> ObjectManager[T]:
        return ObjectManager(owner)
