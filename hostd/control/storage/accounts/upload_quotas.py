"""Checks uploads against the quotas of users and volumes before their bytes are taken."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from hostd.control.storage.accounts.accounts import StorageAccounts
from hostd.errors import InvalidError, NotFoundError, QuotaExceededError
from hostd.fs import Tree
from hostd.fs.reclaim.partitions import paced
from hostd.fs.volumes import find
from hostd.model import VolumeUpload
from hostd.model.disk import UploadCheck, UploadVerdict
from hostd.runtime.volumes.volumes import VolumeWriter
from hostd.store import Store
from hostd.store.files.storage_quotas import StorageQuota

ABANDONED_S: Final = 86_400.0
"""Unused uploads of this age give way to their owner's new ones."""


@dataclass(frozen=True)
class UploadQuotas:
    """Admits uploads on the leader."""

    store: Store
    accounts: StorageAccounts
    volumes: VolumeWriter
    _under_way: Counter[str] = field(default_factory=Counter)

    @contextlib.asynccontextmanager
    async def admitting(self, owner: str, size_bytes: int | None) -> AsyncIterator[None]:
        """Reserve a part of a user's quota for the upload that the block receives.

        Raises:
            QuotaExceededError: it does not fit.
            InvalidError: the user has a quota, and the size is not known.
        """
        if (quota := (await self.store.storage_quotas.all()).get(owner)) is None:
            yield
            return
        if size_bytes is None:
            text = f"{owner} has a storage quota, so an upload must state its size"
            raise InvalidError(text, hint="send the header Content-Length")
        if self._refusal(quota, size_bytes):
            await self.accounts.discard_older_uploads(owner, ABANDONED_S)
            quota = (await self.store.storage_quotas.all()).get(owner)
        # No await until the size is added: two uploads must not both take the last room.
        if quota is not None and (error := self._refusal(quota, size_bytes)):
            raise error
        self._under_way[owner] += size_bytes
        try:
            yield
            self.accounts.unmeasured[owner] += size_bytes
        finally:
            self._under_way[owner] -= size_bytes

    def _refusal(self, quota: StorageQuota, size_bytes: int) -> QuotaExceededError | None:
        pending = self._under_way[quota.user] + self.accounts.unmeasured[quota.user]
        return quota.refusal(size_bytes and size_bytes + pending)

    async def check(self, volume_id: str, wanted: UploadCheck) -> UploadVerdict:
        """Say whether files would fit into a volume, in place of those that it has at the paths."""
        replaced = await self._replaced_bytes(volume_id, wanted.paths)
        growth, error = wanted.size_bytes - replaced, None
        for limit in await self.store.volumes.limits(volume_id):
            if (error := limit.refusal(growth)) and isinstance(limit, StorageQuota):
                error = await self._refusal_after_measuring(limit.user, growth)
            if error is not None:
                return UploadVerdict(replaced_bytes=replaced, refusal=error.text, hint=error.hint)
        return UploadVerdict(replaced_bytes=replaced)

    async def _refusal_after_measuring(self, user: str, growth: int) -> QuotaExceededError | None:
        """The user's unused uploads are left out, as they may be an earlier try of this one."""
        await self.accounts.refresh()
        sent = sum(each.size_bytes for each in await self.accounts.unused_uploads(user))
        quota = (await self.store.storage_quotas.all()).get(user)
        return None if quota is None else quota.refusal(growth - sent)

    async def _replaced_bytes(self, volume_id: str, paths: Sequence[str]) -> int:
        if not paths:
            return 0
        tree = await self.volumes.tree((await self.volumes.newest(volume_id))[1])
        return await asyncio.to_thread(_size_at, tree, paths)

    @contextlib.asynccontextmanager
    async def putting(self, volume_id: str, wanted: VolumeUpload, user: str) -> AsyncIterator[None]:
        """Guard the block that puts uploaded files into a volume.

        A script may name the volume only now. If it is refused, its files become garbage.
        """
        try:
            limits = await self.store.volumes.limits(volume_id)
            if any(isinstance(each, StorageQuota) and each.user != user for each in limits):
                await self._check_gift(volume_id, wanted)
            yield
        except QuotaExceededError:
            names = {each.digest for each in wanted.files if each.digest}
            blobs = set((await self.store.images.uploads(names)).values())
            await self.accounts.discard_uploads(user, lambda each: each.blob in blobs)
            raise

    async def _check_gift(self, volume_id: str, wanted: VolumeUpload) -> None:
        """The files have counted for their uploader so far, and will for the volume's owner."""
        top = wanted.tree.directory if wanted.tree else ""
        files = [each for each in wanted.files if each.kind == "file"]
        size = sum(each.size_bytes for each in files)
        paths = [f"{top}/{each.path}" for each in files]
        await self.accounts.refresh()
        verdict = await self.check(volume_id, UploadCheck(size_bytes=size, paths=paths))
        if verdict.refusal:
            raise QuotaExceededError(verdict.refusal, hint=verdict.hint)


def _size_at(tree: Tree, paths: Sequence[str]) -> int:
    total = 0
    for path in paced(paths):
        with contextlib.suppress(NotFoundError, InvalidError):  # The upload reports a bad path.
            total += find(tree, path).size
    return total
