"""People, what they may do, and the tokens that programs show in their place."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from hostd.model.base import Record, Reply
from hostd.model.slurm import UnixUser

Role = Literal["viewer", "user", "operator", "admin"]
"""viewer: looks at everything. user: runs code too, and changes what users make. operator: looks
after hosts and their stores too. admin: decides who belongs to the cluster too."""
ROLES: tuple[Role, ...] = ("viewer", "user", "operator", "admin")
"""From the least; each may do all that those before it may."""

UserState = Literal["active", "invited", "no token", "disabled"]
"""Somebody with ``no token`` has no open invitation and no account at the provider either."""

UserName = Annotated[str, Meta(pattern=r"^[a-z0-9][a-z0-9_.@-]{0,63}$")]
UnixName = Annotated[str, Meta(pattern=r"^([^\s:/,\0-][^:/,\0\n\r]{0,255})?$")]
"""The name of a Unix account; empty means that the user has none."""


class Mounter(Reply, frozen=True, kw_only=True):
    """The owner of work that mounts directories of a host, as that host needs to know them."""

    name: str = ""
    """Empty for work without an owner."""
    unix_name: str = ""
    is_root: bool = False
    is_bound_by_owners: bool = False
    """Entries with ``owner=`` are closed to this user unless they name the user's account."""

    @property
    def title(self) -> str:
        """Return what messages call this user."""
        return self.name or "work without an owner"


def may(role: Role, needed: Role) -> bool:
    """Whether somebody with this role may do what needs the other."""
    return ROLES.index(role) >= ROLES.index(needed)


class UserRequest(Record, frozen=True, kw_only=True):
    """Add a person."""

    name: UserName
    role: Role = "user"
    inherits: bool = False
    """The user gets all that an earlier holder of the name has left, private things too."""


class UserChange(Record, frozen=True, kw_only=True):
    """Change what a person may do; what is None stays."""

    role: Role | None = None
    is_disabled: bool | None = None
    """Refuses every token and browser of theirs, and forgets nothing."""
    unix: UnixName | None = None
    """The Unix account whose rights their work has in host directories; empty: none."""


class UserInfo(Reply, frozen=True, kw_only=True):
    """A person."""

    id: str
    name: str
    role: Role
    is_disabled: bool
    created_at_us: int
    tokens: int
    """How many can be used."""
    unix: str = ""
    """The name of their Unix account, which a host may lack; empty: an admin gave them none."""
    notes: list[str] = []
    """After a change: what an admin should know, such as whose access is to be reviewed."""
    invited_until_us: int = 0
    """When their open invitation expires; 0 if they have none."""
    state: UserState = "active"
    invited_by: list[str] = []
    """The users by whose invitations they have got the tokens that they can use."""


class TokenRequest(Record, frozen=True, kw_only=True):
    """Make a token of a person, for ``HOSTD_TOKEN`` or to sign in."""

    user: str = ""
    """Id or name; empty: who asks."""
    name: Annotated[str, Meta(max_length=100)] = ""
    """What it is for."""
    valid_s: Annotated[float, Meta(gt=0, le=10 * 366 * 86_400)] | None = 90 * 86_400.0
    """None: until it is revoked."""
    is_renewed: bool = False
    """Using the token renews it, so it expires only after ``valid_s`` without use."""


class RenewalRequest(Record, frozen=True, kw_only=True):
    """Renew a token, and let its use renew it from now on."""

    valid_s: Annotated[float, Meta(gt=0, le=10 * 366 * 86_400)] = 90 * 86_400.0
    """It expires after this time without use."""


class TokenInfo(Reply, frozen=True, kw_only=True):
    """A token of a person."""

    id: str
    user: str
    """Name."""
    name: str
    created_at_us: int
    expires_at_us: int
    """0: never."""
    token: str = ""
    """Told once, when it is made: the state has its hash only."""
    is_renewed: bool = False
    """Whether using it moves its end."""
    workspace: str = ""
    """The container of the workspace in which it was made, and with which it ends."""
    issuer: str = ""
    """Who has made it, or has sent the invitation that it came from, if that was somebody else."""


class Identity(Reply, frozen=True, kw_only=True):
    """Who asks, and how that is known."""

    name: str
    role: Role
    via: Literal["socket", "token", "browser"]
    user_id: str = ""
    """Empty: root, a member of the group hostd, or whoever has the host's own token."""
    ends_at_us: int = 0
    """Of the token or the browser's session; 0: never."""
    makers: dict[str, Role] = {}
    """Ids of the tokens and users that it came from, each with the least role that they need."""
    unix: UnixUser | None = None
    """On the socket for Slurm's commands."""
    workspace: str = ""
    """The container of the workspace whose token this is, or with whose token it was made."""
    issuer: str = ""
    """Who has made the token or the sign-in link, if that was somebody else."""
