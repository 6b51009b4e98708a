"""Refuses to run an old job on an image that has expired (``store/work/job_expiry.py``)."""

from __future__ import annotations

from collections.abc import Sequence

from hostd.errors import ConflictError
from hostd.ids import ImageId
from hostd.store import Store


async def refuse_expired_image(store: Store, title: str, layers: Sequence[ImageId]) -> None:
    """Raise ConflictError if the image below a job's layers is gone.

    A job's recipe is no way out, because the files of its build have expired long before.
    """
    if layers and await store.job_expiry.has_expired(layers[-1]):
        raise ConflictError(
            f"the image of {title} has expired, because the job was not kept",
            hint="hostctl job get still fetches its files, and job rerun --image runs it again",
        )
