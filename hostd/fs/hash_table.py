"""A dictionary from hashes to values of one length, which stays small with millions of keys."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

PLAIN_KEYS_MAX: Final = 100_000
"""So many keys lie in an ordinary dictionary, which is ten times as fast and takes 200 bytes for
each. Further keys take little more than their own bytes and those of their values."""
BUCKETS: Final = 1 << 16


class HashTable:
    """Keys must be evenly spread and of one length. Any thread may read while one thread writes."""

    def __init__(self, key_bytes: int, value_bytes: int) -> None:
        self._key_bytes, self._width = key_bytes, key_bytes + value_bytes
        self._plain: dict[bytes, bytes] = {}
        self._buckets: list[bytes] = []
        """By the first two bytes of a key. Each is a run of keys, each followed by its value."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        found = self._plain.get(key)
        if found is not None or not self._buckets:
            return found
        bucket = self._buckets[key[0] << 8 | key[1]]
        at = self._find(bucket, key)
        return None if at < 0 else bucket[at + self._key_bytes : at + self._width]

    def update(self, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        """Set the values of these keys."""
        plain, buckets = self._plain, self._buckets
        for key, value in pairs:
            if key in plain or (not buckets and len(plain) < PLAIN_KEYS_MAX):
                plain[key] = value
                continue
            if not buckets:
                buckets.extend([b""] * BUCKETS)
            self._replace(key, key + value)

    def discard(self, key: bytes) -> None:
        """Remove a key, if it is there."""
        if self._plain.pop(key, None) is None and self._buckets:
            self._replace(key, b"")

    def __len__(self) -> int:
        return len(self._plain) + sum(map(len, self._buckets)) // self._width

    def _replace(self, key: bytes, record: bytes) -> None:
        bucket = self._buckets[number := key[0] << 8 | key[1]]
        if (at := self._find(bucket, key)) >= 0:
            bucket = bucket[:at] + bucket[at + self._width :]
        self._buckets[number] = bucket + record

    def _find(self, bucket: bytes, key: bytes) -> int:
        at = bucket.find(key)
        while at > 0 and at % self._width:
            at = bucket.find(key, at + 1)
        return at
