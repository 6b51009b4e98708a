"""The error for content whose holders do not answer."""

from __future__ import annotations

from collections.abc import Iterable

from hostd.errors import BlobMissingError, Error


class HolderAwayError(Error):
    """A host, disk, bucket or NAS that may have some content has not answered.

    It is no ``BlobError``, so that no handler of lost content catches it by accident. Clients get
    it as ``blob_missing``, with the names of the holders in the field ``away``.
    """

    code = BlobMissingError.code
    http_status = BlobMissingError.http_status

    @classmethod
    def of(cls, what: str, holders: Iterable[str], detail: str = "") -> HolderAwayError:
        """Make the error for some content. Holders have names such as ``host gpu2``."""
        names = sorted(set(holders))
        text = f"{what} cannot be read at present: {not_answering(names)}"
        return cls(
            f"{text} ({detail})" if detail else text,
            hint="try again when that is back; hostctl cluster check shows what is away",
            away=names,
            may_return=True,
        )

    @property
    def holders(self) -> list[str]:
        """The names of the holders that have not answered."""
        return list(self.fields["away"])


def not_answering(holders: Iterable[str]) -> str:
    """Return a clause that says that these holders, at least one, do not answer."""
    *others, last = sorted(set(holders))
    if not others:
        return f"{last} does not answer"
    return f"{', '.join(others)} and {last} do not answer"
