"""What functions take and return, from their type hints; and calls whose values are JSON."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from hostd.model.base import CallbackURL, Record, Reply

Scalar = str | int | float | bool | None
JSONType = Literal["null", "boolean", "integer", "number", "string", "array", "object"]


class Schema(Record, frozen=True, kw_only=True, omit_defaults=True, rename="camel"):
    """The part of JSON Schema (2020-12) that type hints need; an empty one allows everything."""

    type: JSONType | None = None
    format: str = ""
    """Of a string; checked in the container, which makes a date or the like of it."""
    enum: list[Scalar] = []
    any_of: list[Schema] = []
    items: Schema | None = None
    prefix_items: list[Schema] = []
    min_items: int = 0
    max_items: int | None = None
    properties: dict[str, Schema] = {}
    required: list[str] = []
    additional_properties: Schema | bool = True


class Parameter(Record, frozen=True, kw_only=True):
    """One parameter of a function."""

    name: str
    kind: Literal[
        "positional_only", "positional_or_keyword", "var_positional", "keyword_only", "var_keyword"
    ]
    hint: str = ""
    default: str | None = None
    """As the source has it; None: it has none."""
    schema: Schema = Schema()


class Signature(Record, frozen=True, kw_only=True):
    """How a function or method is called."""

    text: str
    """As in Python: ``(alpha: float = 1.0) -> float``."""
    doc: str = ""
    parameters: Annotated[list[Parameter], Meta(max_length=1_000)] = []
    returns: Schema = Schema()


class JSONCall(Record, frozen=True, kw_only=True):
    """Call a deployed function. The call is durable: it goes on when the request has ended."""

    args: list[object] = []
    kwargs: dict[str, object] = {}
    parameters: dict[str, Scalar] = {}
    """Of the class whose method is called."""
    wait_s: Annotated[float, Meta(ge=0, le=55)] = 55
    """For the result; 0: only spawn the call."""
    key: Annotated[str, Meta(min_length=1, max_length=256)] | None = None
    """Idempotency key: a second call of the function with the same one is the first one."""
    callback_url: CallbackURL | None = None
    """In place of the function's own."""


class JSONResult(Reply, frozen=True, kw_only=True):
    """How a call has ended, or that it has not."""

    id: str
    function: str
    state: Literal["open", "succeeded", "failed", "cancelled"]
    result: object = None
    error: dict[str, object] | None = None
    """A problem document; of an exception with ``type_name`` and ``traceback``."""
    mismatch: str | None = None
    """How the result contradicts the function's type hint, if it does."""
