"""Classes of deployed apps, by name: ``Cls.from_name("app", "Model")(size=3).run.remote(1)``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hostd.errors import InvalidError, NotFoundError
from hostd.sdk.cls import OF_SERVICE
from hostd.sdk.deployed import DeployedFunction
from hostd.sdk.function import Function
from hostd.sdk.service import encoded
from hostd.sdk.twin import both
from hostd.sdk.variation import varied

if TYPE_CHECKING:
    from typing import Any

    from hostd.sdk.client import Client


class DeployedCls:
    """A class that is known by its name alone; the host is asked when a method is first called."""

    def __init__(self, service: Function[Any, Any, Any], known: DeployedFunction) -> None:
        self._service = service
        self._known = known

    def __call__(self, *args: Any, **kwargs: Any) -> DeployedObj:
        """An object with these parameters."""
        if args:
            raise InvalidError(
                f"{self._known.name} was given {args[0]!r:.80} without its name",
                hint="name every parameter",
            )
        service = varied(self._service, {}, encoded(kwargs)) if kwargs else self._service
        return DeployedObj(service, self._known)

    def with_options(self, **options: Any) -> DeployedCls:
        """The same class in containers of its own, with other options."""
        return DeployedCls(self._service.with_options(**options), self._known)

    def with_concurrency(self, *, max_inputs: int, target_inputs: int | None = None) -> DeployedCls:
        """The same class, its containers running several inputs side by side."""
        service = self._service.with_concurrency(max_inputs=max_inputs, target_inputs=target_inputs)
        return DeployedCls(service, self._known)

    def with_batching(self, *, max_batch_size: int, wait_ms: int) -> DeployedCls:
        """The same class, its one method getting lists of inputs."""
        service = self._service.with_batching(max_batch_size=max_batch_size, wait_ms=wait_ms)
        return DeployedCls(service, self._known)

    @both
    def hydrate(self) -> DeployedCls:
        """Ask the host now whether the class exists; NotFoundError."""
        self._known.hydrate()
        return self

    def __getattr__(self, name: str) -> Any:
        if name not in OF_SERVICE:
            raise AttributeError(f"Cls has no attribute {name!r}; its objects have the methods")
        return getattr(self._service, name)

    def __repr__(self) -> str:
        return f"<hostd.Cls {self._known.name} of app {self._known.app.name}>"


class DeployedObj:
    """An object of such a class; every public attribute is a method."""

    def __init__(self, service: Function[Any, Any, Any], known: DeployedFunction) -> None:
        self._service = service
        self._known = known

    @both
    def update_autoscaler(self, /, **limits: Any) -> None:
        """Change how many containers serve this object's methods."""
        self._service.update_autoscaler(**limits)

    def __getattr__(self, name: str) -> DeployedMethod:
        if name.startswith("_"):
            raise AttributeError(name)
        return DeployedMethod(self._service, self._known, name)


class DeployedMethod(Function["Any", "Any", "Any"]):
    """A method of such an object."""

    def __init__(
        self, service: Function[Any, Any, Any], known: DeployedFunction, method: str
    ) -> None:
        self._known = known
        self._method = method
        super().__init__(
            known.get_raw_f(), app=known.app, name=f"{known.name}.{method}", is_generator=False
        )
        self.base = service

    @property
    def is_generator(self) -> bool:
        """Whether it streams values; NotFoundError when the class has no such method."""
        methods = {each["name"]: each for each in self._known.info()["methods"]}
        if self._method not in methods:
            raise NotFoundError(
                f"class {self._known.name} has no method {self._method}",
                hint=f"it has {', '.join(methods) or 'none'}",
            )
        return bool(methods[self._method]["is_generator"])

    @is_generator.setter
    def is_generator(self, _: bool) -> None:
        """The host knows better."""

    def suffix(self, client: Client) -> str:
        """The method's part of the reference."""
        return f":{self._method}"
