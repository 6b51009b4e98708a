"""Dict: a dictionary that functions and clients share."""

from __future__ import annotations

from hostd.errors import InvalidError
from hostd.sdk.arguments import refusing
from hostd.sdk.objects import StoredObject, objects_of_class
from hostd.sdk.twin import both, both_iterate

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping
    from typing import Any, Union

_NONE = object()


@refusing("get_dashboard_url")
class Dict(StoredObject):
    """Keys and values are anything that can be pickled; keys are equal if their pickles are."""

    _kind = "dict"
    objects = objects_of_class()

    @both
    def get(self, key: Any, default: Any = None) -> Any:
        """The value of a key, or the default."""
        return self._lookup(key, default)

    @both
    def contains(self, key: Any) -> bool:
        """Whether the key is there."""
        return self._found(key) is not None

    @both
    def len(self) -> int:
        """How many entries there are."""
        return int(self._ask("GET", self._path("count"))["count"])

    @both
    def put(self, key: Any, value: Any, *, skip_if_exists: bool = False) -> bool:
        """Set an entry; whether it was written.

        Args:
            key: of the entry.
            value: of the entry.
            skip_if_exists: leave an entry alone that is there. Of many who try at the same time
                one succeeds.
        """
        return self._put([(key, value)], only_absent=skip_if_exists) > 0

    @both
    def update(
        self,
        other: Union[Mapping[Any, Any], Iterable[tuple[Any, Any]]] = (),
        /,
        **kwargs: Any,
    ) -> None:
        """Set many entries; up to 1,000 or 2 MiB of them appear at the same moment."""
        try:
            entries = dict(other, **kwargs)
        except (TypeError, ValueError):
            raise InvalidError(
                f"update was given {other!r:.80}, expected a dict or pairs of keys and values"
            ) from None
        self._put(list(entries.items()))

    @both
    def pop(self, key: Any, default: Any = _NONE) -> Any:
        """Take an entry out; of many who try at the same time one gets it.

        Raises:
            KeyError: it is not there, and there is no default.
        """
        from hostd.sdk.asking import request_id
        from hostd.sdk.payload import pack_key

        wanted = {"key": _text(pack_key(key)), "request_id": request_id()}
        found = self._ask("POST", self._path("pop"), wanted)["value"]
        if found is not None:
            return self._value(found)
        if default is _NONE:
            raise KeyError(key)
        return default

    @both
    def clear(self) -> None:
        """Drop all entries."""
        self._ask("POST", self._path("clear"))

    @both_iterate
    def keys(self) -> Iterator[Any]:
        """All keys, oldest first. What changes meanwhile may be there or not."""
        for key, _ in self._scan(values=False):
            yield key

    @both_iterate
    def values(self) -> Iterator[Any]:
        """All values, like ``keys``."""
        for _, value in self._scan(values=True):
            yield value

    @both_iterate
    def items(self) -> Iterator[tuple[Any, Any]]:
        """All keys with their values, like ``keys``."""
        yield from self._scan(values=True)

    def __getitem__(self, key: Any) -> Any:
        value = self._lookup(key, _NONE)
        if value is _NONE:
            raise KeyError(key)
        return value

    def __setitem__(self, key: Any, value: Any) -> None:
        self._put([(key, value)])

    def __delitem__(self, key: Any) -> None:
        self.pop(key)

    def __contains__(self, key: Any) -> bool:
        return self._found(key) is not None

    def __len__(self) -> int:
        return self.len()

    def __bool__(self) -> bool:
        """True, also when it is empty: asking the host would surprise."""
        return True

    def __iter__(self) -> Iterator[Any]:
        return self.keys()

    # --- inside -------------------------------------------------------------------------------

    def _path(self, operation: str) -> str:
        return f"/api/v1/dicts/{self.object_id}/{operation}"

    def _found(self, key: Any) -> dict[str, str] | None:
        from hostd.sdk.payload import pack_key

        reply = self._ask("POST", self._path("get"), {"key": _text(pack_key(key))})
        found: dict[str, str] | None = reply["value"]
        return found

    def _lookup(self, key: Any, default: Any) -> Any:
        found = self._found(key)
        return default if found is None else self._value(found)

    def _value(self, record: dict[str, str]) -> Any:
        from hostd.sdk import asking, payload

        return payload.unpack(asking.unpack(self._client, record))

    def _put(self, entries: list[tuple[Any, Any]], *, only_absent: bool = False) -> int:
        """How many entries were written."""
        from hostd.sdk import asking, payload

        packed = []
        for key, value in entries:
            data = payload.pack_value(f"the value of {key!r:.100}", value)
            packed.append((len(data), (payload.pack_key(key), data)))
        written = 0
        for group in asking.groups(packed):
            body = {
                "entries": [
                    {"key": _text(key), "value": asking.pack(self._client, data)}
                    for key, data in group
                ],
                "only_absent": only_absent,
                "request_id": asking.request_id(),
            }
            written += self._ask("POST", self._path("put"), body)["count"]
        return written

    def _scan(self, *, values: bool) -> Iterator[tuple[Any, Any]]:
        import base64

        from hostd.sdk import payload

        after: int | None = 0
        while after is not None:
            page = self._ask("POST", self._path("entries"), {"after": after, "values": values})
            for entry in page["entries"]:
                key = payload.unpack(base64.b64decode(entry["key"]))
                yield key, self._value(entry["value"]) if values else None
            after = page["next"]


def _text(data: bytes) -> str:
    import base64

    if len(data) > 64 * 1024:
        raise InvalidError(f"key is {len(data)} bytes pickled, at most 65536 are allowed")
    return base64.b64encode(data).decode()
