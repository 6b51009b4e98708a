"""Lists the items of a state that have files, and finds those that a person has named."""

from __future__ import annotations

import difflib
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple
from urllib.parse import quote

from hostd.errors import NotFoundError
from hostd.store.reading import Reader
from hostd.store.work.job_records import PREFIX_CHARS_MIN

NO_OWNER: Final = "@lab"
"""The folder of items that have no owner. No user's folder has this name."""
_NAME = "iif(o.environment = 'main', '', o.environment || '/') || o.name"
_OWNER = """coalesce((SELECT name FROM users WHERE id = o.owner),
    (SELECT owner FROM owners WHERE subject = o.id), '')"""
_ITEMS: Final = f"""
SELECT 'volume', id, {_OWNER}, {_NAME}, 0, created_at_us, (SELECT image_id FROM volume_versions
    WHERE volume_id = o.id ORDER BY version DESC LIMIT 1)
FROM objects o WHERE kind = 'volume' AND name != id
UNION ALL SELECT 'volume', id, coalesce((SELECT name FROM users WHERE id = user_id), owner),
    {_NAME}, 1, created_at_us, (SELECT json_extract(value, '$[2]') FROM json_each(versions)
    ORDER BY json_extract(value, '$[1]') DESC LIMIT 1) FROM deleted_volumes o
UNION ALL SELECT 'conflict', CAST(min(c.id) AS TEXT), {_OWNER}, {_NAME}, 0, min(at_us), image_id
FROM volume_conflicts c JOIN objects o ON o.id = volume_id GROUP BY volume_id, image_id
UNION ALL SELECT 'workspace', id, owner, name, deleted_at_us > 0, created_at_us, '' FROM workspaces
UNION ALL SELECT 'job', id, owner, name, 0, submitted_at_us, '' FROM jobs
UNION ALL SELECT 'call', call_id, coalesce(owner, ''), 'call', 0, min(artifacts.at_us), ''
FROM artifacts LEFT JOIN owners ON subject = call_id
WHERE call_id NOT IN (SELECT id FROM jobs) GROUP BY call_id
ORDER BY 3, 1, 6
"""  # noqa: S608 - constants
_LEFT_OUT: Final = {
    "secrets": "count(*) FROM objects WHERE kind = 'secret'",
    "dicts": "count(*) FROM objects WHERE kind = 'dict'",
    "message queues": "count(*) FROM objects WHERE kind = 'queue'",
    "images": "count(*) FROM images",
    "apps": "count(*) FROM apps WHERE state != 'stopped'",
    "spawned calls' values": "count(*) FROM calls",
    "earlier versions of volumes": "count(*) - count(DISTINCT volume_id) FROM volume_versions",
}


class Item(NamedTuple):
    """Something that becomes one folder of an export."""

    kind: str
    id: str
    owner: str
    name: str
    is_deleted: bool
    created_at_us: int
    image: str | None
    """The files of a volume or a conflict. A volume that was never written has none."""

    @property
    def folder(self) -> str:
        """Return the item's path in the destination, with its id if others can have its name."""
        is_unique = self.kind in ("volume", "workspace") and not self.is_deleted
        name = self.name if is_unique else f"{self.name}-{self.id}"
        group = f"deleted-{self.kind}s" if self.is_deleted else f"{self.kind}s"
        return f"{_file_name(self.owner) or NO_OWNER}/{group}/{_file_name(name, safe='@')}"

    def is_called(self, ref: str) -> bool:
        """Return whether a person may mean this item by a name, ``OWNER/NAME`` or an id."""
        is_id = len(ref) >= PREFIX_CHARS_MIN and self.id.startswith(ref)
        return is_id or ref in (self.name, f"{self.owner}/{self.name}", f"{self.name}-{self.id}")


def _file_name(name: str, safe: str = "") -> str:
    quoted = "".join(each if each.isalnum() else quote(each, safe=safe) for each in name)
    return f"%2E{quoted[1:]}" if quoted.startswith(".") else quoted


async def choose_items(
    reader: Reader, refs: Mapping[str, Sequence[str]], users: Sequence[str]
) -> list[Item]:
    """Return the items that ``refs`` names for each kind, or all, as far as ``users`` own them.

    Raises:
        NotFoundError: a name or a user matches nothing.
    """
    items = [Item(*row) for row in await reader.rows(_ITEMS)]
    owners = [each.owner for each in items]
    for user in users:
        if user not in owners:
            raise _unknown("files of the user", user, owners)
    items = [each for each in items if not users or each.owner in users]
    if not any(refs.values()):
        return items
    chosen: list[Item] = []
    for kind, names in refs.items():
        of_kind = [each for each in items if each.kind == kind]
        for ref in names:
            name, _, version = ref.rpartition("@")
            if kind != "volume" or not (name and version.isdigit()):
                name, version = ref, ""
            found = [each for each in of_kind if each.is_called(name)]
            if not found:
                raise _unknown(kind, name, [each.name for each in of_kind])
            chosen += [await _at_version(reader, found[-1], version)] if version else found
    return list(dict.fromkeys(chosen))


async def _at_version(reader: Reader, volume: Item, version: str) -> Item:
    sql = "SELECT version, image_id FROM volume_versions WHERE volume_id = ? ORDER BY version"
    images = {str(row[0]): row[1] for row in await reader.rows(sql, (volume.id,))}
    if version not in images:
        raise NotFoundError(
            f"the source has no version {version} of volume {volume.name}",
            hint=f"it has these: {', '.join(images) or 'none'}",
        )
    return volume._replace(name=f"{volume.name}@{version}", image=images[version])


def _unknown(what: str, name: str, known: Sequence[str]) -> NotFoundError:
    guess = "".join(f"did you mean {e}? " for e in difflib.get_close_matches(name, set(known), 1))
    return NotFoundError(
        f"the source has no {what} {name!r}",
        hint=f"{guess}--list shows what it has, and --backup ID reads an older backup",
    )


async def left_out(reader: Reader) -> str:
    """Return what the state has besides its items, with counts."""
    counts = {name: (await reader.rows(f"SELECT {sql}"))[0][0] for name, sql in _LEFT_OUT.items()}
    return ", ".join(f"{name} ({count:,})" for name, count in counts.items() if count)
