"""Where backups lie: a directory or a bucket, as files that appear whole or not at all."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import BinaryIO, Protocol

from hostd.cloud.buckets.directory import Directory
from hostd.errors import InvalidError

BUCKET = "s3://"


class Place(Protocol):
    """Paths are relative. Every method blocks, and raises OSError."""

    listed: int
    """How many files ``sizes`` has found so far, which shows that a long listing gets on."""

    def sizes(self, directory: str) -> dict[str, int]:
        """All files below a directory, by path; none if it is not there."""
        ...

    def read(self, path: str, offset: int, length: int) -> bytes:
        """Some bytes of a file."""
        ...

    def write(self, path: str, data: bytes) -> None:
        """Make or replace a small file; it is durable when this returns, as are all uploads."""
        ...

    def upload(self, path: str, file: BinaryIO) -> None:
        """Make or replace a file of any size; until the next ``write`` a crash may damage it."""
        ...

    def upload_stream(self, path: str, pieces: Iterator[bytes], size: int) -> None:
        """Like ``upload``, for content that is in no file. If it raises, no file appears."""
        ...

    def remove(self, path: str) -> None:
        """No error if it is not there."""
        ...


def open_place(destination: str, endpoint: str, environ: Mapping[str, str]) -> Place:
    """A bucket has the keys in ``environ``. Blocks.

    Raises:
        InvalidError: the destination or the endpoint is malformed.
    """
    if not destination.startswith(BUCKET):
        if not destination.startswith("/") or endpoint:
            raise InvalidError(
                f"{destination!r} is no bucket" + ("" if endpoint else " and no absolute path"),
                hint="give /a/directory, or s3://bucket/prefix; only a bucket has an endpoint",
            )
        return Directory(Path(destination))
    if not re.fullmatch(r"s3://[a-z0-9][a-z0-9._-]+(/.*)?", destination):
        raise InvalidError(f"{destination!r} names no bucket", hint="s3://bucket/prefix")
    if not re.fullmatch(r"(https?://[A-Za-z0-9.:\[\]-]+(/\S*)?)?", endpoint):
        raise InvalidError(f"the endpoint {endpoint!r} is no http:// or https:// address")
    # boto3 costs 40 MB and a quarter of a second: only who needs it loads it.
    from hostd.cloud.buckets.blob_bucket import options_of  # noqa: PLC0415
    from hostd.cloud.buckets.bucket import Bucket  # noqa: PLC0415

    try:
        return Bucket(options_of(destination, endpoint, environ))
    except ValueError as error:
        raise InvalidError(f"{destination} cannot be used: {error}") from error
