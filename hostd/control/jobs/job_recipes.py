"""Stores the recipe of a job's image, so that any leader can build it.

The request may have passwords of registries, so it is sealed. It also lists all of the job's files,
so it is a blob, and the state has only its digest. The files themselves are kept as uploads are.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

import msgspec

from hostd.errors import InvalidError
from hostd.ids import Digest
from hostd.model.job_builds import JobRecipe
from hostd.model.jobs import NewJob
from hostd.model.projects import SetUpProject
from hostd.peer.storage.copies import Copies
from hostd.store import Sealer

_PURPOSE = b"hostd job recipe 1"


class StoredRecipe(msgspec.Struct, frozen=True, kw_only=True):
    """A submission whose image was not built yet."""

    recipe: JobRecipe
    job: NewJob
    checks_program: bool
    recipe_with_times: JobRecipe | None = None
    """Some stored submissions have the whole recipe here, while ``recipe`` lacks the times."""


@dataclass(frozen=True)
class JobRecipes:
    """Checks, stores and reads recipes."""

    sealer: Sealer
    copies: Copies

    def check(self, wanted: NewJob, recipe: JobRecipe) -> None:
        """Refuse a recipe that no leader could carry out for this job."""
        if wanted.image_id or wanted.workspace or wanted.unchanged:
            raise InvalidError("a job with a recipe has no image_id, workspace or unchanged files")
        for number, part in enumerate(recipe.parts, 1):
            if part.request.name:
                raise InvalidError(
                    f"part {number} of the recipe names its image", hint="POST /builds gives names"
                )
            is_project = isinstance(part.request.recipe.steps[-1], SetUpProject)
            if is_project and (part.files is None or part.files >= len(recipe.files)):
                raise InvalidError(f"part {number} of the recipe names none of its lists of files")
            if not is_project and (part.files is not None or part.shortcut is not None):
                raise InvalidError(
                    f"part {number} of the recipe has files or a shortcut, but no project's step"
                )

    async def save(self, wanted: NewJob, recipe: JobRecipe, *, checks_program: bool) -> Digest:
        """Store a submission with its copies, and return the digest for ``JobTerms.recipe``."""
        fields = {name: getattr(wanted, name) for name in NewJob.__struct_fields__}
        job = msgspec.structs.replace(NewJob(**fields), recipe=None)
        stored = StoredRecipe(recipe=recipe, job=job, checks_program=checks_program)

        def sealed() -> bytes:
            return self.sealer.seal_bytes(msgspec.json.encode(stored), _PURPOSE)

        return await self.copies.put(await asyncio.to_thread(sealed))

    async def load(self, digest: str) -> StoredRecipe:
        """Return what ``save`` has stored. Raises BlobMissingError or HolderAwayError."""
        sealed = await self.copies.get(Digest(digest))

        def opened() -> StoredRecipe:
            text = self.sealer.open_bytes(sealed, _PURPOSE)
            stored = msgspec.json.decode(text, type=StoredRecipe)
            return msgspec.structs.replace(stored, recipe=stored.recipe_with_times or stored.recipe)

        return await asyncio.to_thread(opened)
