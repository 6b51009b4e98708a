"""Values that clients store: small ones in the request, large ones as blobs they uploaded."""

from __future__ import annotations

import asyncio
import hashlib
import re
from collections.abc import AsyncIterable, Sequence

from hostd.control.apps.registration import digests_of
from hostd.control.services import Services
from hostd.errors import BlobCorruptError, InvalidError, NotFoundError
from hostd.model import BlobReply, Value
from hostd.store import RecordUploads, Upload

_SHA256 = re.compile(r"sha256:[0-9a-f]{64}")


async def store_upload(services: Services, name: str, chunks: AsyncIterable[bytes]) -> BlobReply:
    """Stream an upload into the content store; it is kept only when it hashes to its name."""
    if _SHA256.fullmatch(name) is None:
        raise InvalidError(f"upload name {name[:80]!r} is not sha256: and 64 hexadecimal digits")
    sha256 = hashlib.sha256()
    size = 0
    with services.cas.writer() as writer:
        async for chunk in chunks:
            sha256.update(chunk)
            size += len(chunk)
            await asyncio.to_thread(writer.write, chunk)
        if f"sha256:{sha256.hexdigest()}" != name:
            raise BlobCorruptError(f"upload {name} is {size} bytes that hash to something else")
        digest = await asyncio.to_thread(writer.commit)
    await services.copies.secure(blobs=[digest])
    upload = Upload(name, digest, size)
    await services.store.propose(RecordUploads(uploads=(upload,), at_us=services.clock.wall_us()))
    return BlobReply(digest=digest, size_bytes=size)


async def stored_values(services: Services, values: Sequence[Value]) -> list[Value]:
    """The values with the names that blobs have here.

    Raises:
        NotFoundError: a blob was not uploaded.
    """
    wanted = [value.blob for value in values if value.blob is not None]
    if not wanted:
        return list(values)
    found = await digests_of(services, wanted)
    for name in wanted:
        if name not in found:
            raise NotFoundError(
                f"value {name} was not uploaded", hint="PUT /api/v1/blobs/{digest} comes first"
            )
    return [v if v.blob is None else Value(blob=found[v.blob]) for v in values]
