"""What people and programs changed."""

from __future__ import annotations

from hostd.model.base import Reply


class EventInfo(Reply, frozen=True, kw_only=True):
    """A change that somebody asked for, done or refused, or a repair by hostd itself."""

    id: str
    at_us: int
    actor: str
    """Who: ``socket`` (root or the group hostd on the host), ``token``, a browser's role, or
    ``hostd`` with its host's name."""
    action: str
    """What, in words: the summary of the API route."""
    target: str
    """The object as it was named; of new ones name and id, as far as they have them."""
    outcome: str
    """``done``, or the code of the error."""
    request: str
    """Method and path; empty for a repair."""
    text: str = ""
    """What the actor did, as a person says it: ``submitted train.py``. Empty: see ``action``."""
