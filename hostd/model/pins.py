"""What a git repository or the address of a file gave when an image was asked for."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from hostd.model.base import Record

SOURCE_LABEL = "hostd.source."
"""An image has such a label for each name that was resolved, with the content as its value."""

_Text = Annotated[str, Meta(max_length=4_096, pattern=r"^(?!-)[^\x00]*\Z")]


class Pin(Record, frozen=True, kw_only=True):
    """A source of a step's packages, and the content that the step must get from it."""

    address: _Text
    revision: _Text | None = None
    """A repository's branch, tag or commit, or nothing for its default branch. A file has None."""
    subdirectory: _Text = ""
    content: Annotated[str, Meta(pattern=r"^\w{0,64}\Z")] = ""
    """The commit, or the file's SHA-256. If one is empty, the step runs in any case, and only
    prints what its sources give at present."""


Pins = Annotated[list[Pin], Meta(max_length=300)]
