"""A request that is ready to be sent. Its type parameter is the type of the reply."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar, Union
from urllib.parse import quote, urlencode

from hostd.errors import NotFoundError

if TYPE_CHECKING:
    from collections.abc import Mapping

T_co = TypeVar("T_co", covariant=True)
Query = Union[str, float, bool, None]
"""The value of a query parameter. True is sent as 1; None, False and "" are left out."""


class Request:
    """A request of any route. For raw bytes or a WebSocket, give its ``path`` to the ``Client``.

    Args:
        operation: a row of ``generated/operations.py``.
        parameters: the parameters of the path, not yet quoted.
    """

    def __init__(
        self,
        operation: str,
        /,
        *parameters: str,
        body: Mapping[str, object] | None = None,
        **query: Query,
    ) -> None:
        self.method, template = operation.split()
        self.body = body
        self._parameters = parameters
        self.path = template.format(*(quote(e, safe="", errors="replace") for e in parameters))
        given = {
            name.removesuffix("_"): 1 if value is True else value
            for name, value in query.items()
            if not (value is None or value is False or value == "")
        }
        if given:
            self.path += "?" + urlencode(given, errors="replace", quote_via=quote)

    def check(self) -> None:
        """Refuse a name with which the path would match no route."""
        for each in self._parameters:
            if each in ("", ".", "..") or "{" in each or "}" in each:
                raise NotFoundError(f"nothing has the name or id {each!r:.80}")


class Call(Request, Generic[T_co]):
    """A request whose reply is one JSON value."""


class Lines(Request, Generic[T_co]):
    """A request whose reply has a JSON value on each line."""
