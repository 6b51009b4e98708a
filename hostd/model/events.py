"""What people and programs changed."""

from __future__ import annotations

from hostd.model.base import Reply


class FieldChange(Reply, frozen=True, kw_only=True):
    """The old and the new value of something that a request has changed."""

    field: str
    old: str
    new: str
    is_private: bool = False
    """Whether the values are as private as the event's ``private_text``."""


class EventInfo(Reply, frozen=True, kw_only=True):
    """A change that somebody asked for, done or refused, or a repair by hostd itself."""

    id: str
    at_us: int
    actor: str
    """Who, and by which way: ``ada (token)``. A repair's actor is ``hostd``."""
    action: str
    """What, in words: the summary of the API route."""
    target: str
    """The object as it was named; of new ones name and id, as far as they have them."""
    outcome: str
    """``done``, or the code of the error."""
    request: str
    """Method and path; empty for a repair, and for a reader who may not see what is private."""
    text: str = ""
    """What the actor did, as a person says it: ``submitted train.py``. Empty: see ``action``."""
    changes: list[FieldChange] = []
    owner: str = ""
    """Whose thing it concerns, where that is known."""
    about: list[str] = []
    """The names and ids of the people and things concerned, besides those in ``target``."""
    credential: str = ""
    """The id of the token with which the actor came in, or signed their browser in."""
    issuer: str = ""
    """Who has made the actor's token or sign-in link, if that was somebody else."""
    user: str = ""
    """The user who may read what is private, besides operators and admins."""
    private_text: str = ""
    """The text with all that is more than a name. Those who may read it get it as ``text``."""
