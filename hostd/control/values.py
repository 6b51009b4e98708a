"""Values that clients store: small ones in the request, large ones as blobs they uploaded."""

from __future__ import annotations

from collections.abc import Sequence

from hostd.control.registration import digests_of
from hostd.control.services import Services
from hostd.errors import NotFoundError
from hostd.model import Value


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
