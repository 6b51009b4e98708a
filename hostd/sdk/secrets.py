"""Secret: environment variables that containers get and nobody can read back."""

from __future__ import annotations

import os

from hostd.errors import InvalidError, NotFoundError
from hostd.sdk.arguments import checked_class, refusing
from hostd.sdk.context import environment_of, is_local, is_modal
from hostd.sdk.objects import ObjectManager, StoredObject
from hostd.sdk.options import check_owned_name, check_path
from hostd.sdk.twin import both

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any, Union

    from hostd.sdk.client import Client


class _Secrets(ObjectManager["Secret"]):
    """``Secret.objects``."""

    @both
    def create(  # type: ignore[override]  # a secret is made with its variables
        self,
        name: str,
        env_dict: Mapping[str, str],
        *,
        allow_existing: bool = False,
        environment_name: str | None = None,
        client: Client | None = None,
    ) -> None:
        """Make one.

        Raises:
            AlreadyExistsError: there is one, and ``allow_existing`` is not set.
        """
        from contextlib import suppress

        from hostd.errors import AlreadyExistsError, PermissionDeniedError

        made = Secret.from_name(name, environment_name=environment_name, client=client)
        env = Secret.from_dict(env_dict)._env
        wanted = {"name": name, "environment": environment_of(environment_name), "env": env}
        if allow_existing:
            # A shared secret counts as existing, so that a private one does not hide it.
            with suppress(NotFoundError, PermissionDeniedError):
                made.id_in(environment_of(environment_name))
                return
        try:
            made._ask("PUT", "/api/v1/secrets", wanted)
        except AlreadyExistsError:
            if not allow_existing:
                raise


class _objects:
    """The class attribute ``Secret.objects``."""

    def __get__(self, instance: object, owner: object) -> _Secrets:
        return _Secrets(Secret)


@refusing("get_dashboard_url")
@checked_class
class Secret(StoredObject):
    """Made here from values, or by its name; given to functions as ``secrets=[…]``."""

    _kind = "secret"
    objects = _objects()
    _env: dict[str, str] | None = None
    """Of one that was made from values."""
    _required: tuple[str, ...] = ()

    @classmethod
    def from_dict(cls, env_dict: Mapping[str, Union[str, None]] = {}) -> Secret:
        """Variables with these values; those that are None are left out.

        Raises:
            InvalidError: a name or a value is no text.
        """
        env = {key: value for key, value in env_dict.items() if value is not None}
        for key, value in env.items():
            if not isinstance(key, str) or not (key.isidentifier() and key.isascii()):
                raise InvalidError(f"secret: {key!r:.80} is not the name of a variable")
            if not isinstance(value, str):
                raise InvalidError(f"secret: the value of {key} is no str")
        made = cls(object_id="from-values")
        made._env = env
        return made

    @classmethod
    def from_local_environ(cls, env_keys: Sequence[str]) -> Secret:
        """Variables of this process.

        Raises:
            InvalidError: one is not set.
        """
        if not is_local():
            return cls.from_dict({})
        unset = [key for key in env_keys if key not in os.environ]
        if unset:
            raise InvalidError(f"environment variable {unset[0]} is not set here")
        return cls.from_dict({key: os.environ[key] for key in env_keys})

    @classmethod
    def from_dotenv(cls, path: object = None, *, filename: str = ".env") -> Secret:
        """The variables of a ``.env`` file.

        Args:
            path: where the search begins: a directory, or a file such as ``__file__``; default: the
                working directory. It goes on in the directories above.
            filename: of the file.

        Raises:
            InvalidError: there is no such file, or a line of it is wrong. Under the name ``modal``
                both are warnings.
        """
        if not is_local():
            return cls.from_dict({})
        from hostd.sdk.dotenv import find, read
        from hostd.sdk.modal_names.differences import warn

        begin = check_path("path", path) if path is not None else os.getcwd()
        check_path("filename", filename)
        try:
            file = find(begin, filename)
        except InvalidError as error:
            if not is_modal():
                raise
            warn(f"{error}: the secret is empty")
            return cls.from_dict({})
        return cls.from_dict(read(file))

    @classmethod
    def from_name(  # type: ignore[override]  # a secret cannot be made empty
        cls,
        name: str,
        *,
        environment_name: str | None = None,
        required_keys: Sequence[str] = (),
        client: Client | None = None,
    ) -> Secret:
        """The secret with this name; ``required_keys`` must be in it when an app starts."""
        made = cls(
            name=check_owned_name("secret", name), environment=environment_name, client=client
        )
        made._required = tuple(required_keys)
        return made

    @both
    def update(self, env_dict: Mapping[str, str]) -> None:
        """Change or add variables. Running apps that use the secret get new containers."""
        if self._env is not None:
            raise InvalidError("a secret that was made from values has no name to update")
        env = Secret.from_dict(env_dict)._env
        found = self._ask("GET", f"/api/v1/objects/{self.object_id}")
        wanted = {**{key: found[key] for key in ("name", "environment")}, "env": env}
        if self.name is not None:
            wanted["name"] = self.name
        elif not self._is_meant_by(found["name"], found["environment"]):
            wanted["name"] = f"{found['owner']}/{found['name']}"
        wanted["mode"] = "update"
        self._ask("PUT", "/api/v1/secrets", wanted)

    def _is_meant_by(self, name: str, environment: str) -> bool:
        """Return whether the bare name leads to this secret, and not to a namesake."""
        wanted = {"kind": "secret", "name": name, "environment": environment}
        return bool(self._ask("POST", "/api/v1/objects", wanted)["id"] == self.object_id)

    def reference(self, client: Client, environment: str | None = None) -> str:
        """What the specification of a function says: an id, or the encrypted variables.

        Raises:
            NotFoundError: there is no such secret, or it lacks a required key.
        """
        from hostd.sdk.asking import ask

        if self._env is not None:
            reply = ask(client, "POST", "/api/v1/secrets/seal", {"env": self._env})
            return str(reply["sealed"])
        found = self.id_in(environment_of(environment))
        if self._required:
            keys = ask(client, "GET", f"/api/v1/secrets/{found}")["keys"]
            absent = sorted(set(self._required) - set(keys))
            if absent:
                raise NotFoundError(
                    f"secret {self.name} has no {', '.join(absent)}; it has {', '.join(keys)}",
                    hint=f"hostctl secret create {self.name} --update {absent[0]}=…",
                )
        return found

    def __repr__(self) -> str:
        if self._env is not None:
            return f"<hostd.Secret with {', '.join(self._env)}>"
        return super().__repr__()

    def __reduce__(self) -> tuple[Any, ...]:
        if self._env is not None:
            return Secret.from_dict, ({},)  # Values never travel in a pickle.
        return super().__reduce__()
