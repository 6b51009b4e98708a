"""How people join a lab: by an invitation, or through the lab's OpenID Connect provider."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from hostd.model.base import Record, Reply
from hostd.model.users import Identity, Role, UnixName, UserName

Text = Annotated[str, Meta(min_length=1, max_length=1_000)]
Wanted = Literal["session", "token"]
"""A browser gets a session. ``hostctl login`` gets a token."""


class Invitee(Record, frozen=True, kw_only=True):
    """A person to invite."""

    name: UserName
    role: Role | None = None
    """None gives a new user the role ``user``, and leaves an existing user's role as it is."""


class InvitationRequest(Record, frozen=True, kw_only=True):
    """Invite people. Those who are not users yet are added."""

    people: Annotated[list[Invitee], Meta(min_length=1, max_length=1_000)]
    valid_s: Annotated[float, Meta(gt=0, le=90 * 86_400)] = 7 * 86_400.0


class InvitationInfo(Reply, frozen=True, kw_only=True):
    """A new invitation. Its code is shown once, since the state has only its hash."""

    id: str
    user: str
    role: Role
    expires_at_us: int
    code: str
    path: str
    """The path of the link. The address of any host goes before it."""


class AcceptRequest(Record, frozen=True, kw_only=True):
    """Accept an invitation."""

    code: Text


class SignedIn(Reply, frozen=True, kw_only=True):
    """Who has signed in."""

    who: Identity
    token: str = ""
    """The token for their laptop, which is renewed while it is in use."""
    token_ends_at_us: int = 0
    """When the token of an invitation ends in spite of use; 0 if no such end is near."""


class Notice(Reply, frozen=True, kw_only=True):
    """Something about a person's access that needs their attention, such as a token's expiry."""

    id: str
    text: str
    hint: str


class ProviderSettings(Record, frozen=True, kw_only=True):
    """The lab's OpenID Connect provider."""

    issuer: Text
    client_id: Text
    client_secret: Annotated[str, Meta(max_length=1_000)] = ""
    """Empty for a public client. It is stored encrypted, and never shown."""
    scopes: Annotated[list[Text], Meta(max_length=20)] = []
    """Asked for in addition to openid, profile and email."""
    groups_claim: Text = "groups"
    group_roles: Annotated[dict[Text, Role], Meta(max_length=200)] = {}
    """Members of these groups get in without an admin, with the highest of their roles."""
    web_urls: Annotated[list[Text], Meta(max_length=50)] = []
    """The addresses of the web UI to which the provider may send browsers back."""
    ca_certificates: Annotated[str, Meta(max_length=100_000)] = ""
    """PEM certificates to check the provider with. Empty means the host's own CAs."""
    sign_in_s: Annotated[float, Meta(gt=0, le=10 * 366 * 86_400)] | None = None
    """People must sign in again after this time. None keeps a laptop in use signed in."""


class ProviderInfo(Reply, frozen=True, kw_only=True):
    """The lab's OpenID Connect provider, without its secret."""

    settings: ProviderSettings
    has_secret: bool
    redirect_uris: list[str]
    """What must be registered with the provider."""


class SignInOptions(Reply, frozen=True, kw_only=True):
    """What a page or program must know to offer the provider's sign-in."""

    provider: str = ""
    """The provider's host name. It is empty if the lab has none."""
    web_urls: list[str] = []


class SignInStart(Record, frozen=True, kw_only=True):
    """Begin to sign in at the provider."""

    redirect_uri: Text


class SignInAttempt(Reply, frozen=True, kw_only=True):
    """Where to send the browser, and what to keep until it comes back."""

    url: str
    attempt: str
    """A secret that the browser's address never carries. Only its holder can finish."""


class SignInFinish(Record, frozen=True, kw_only=True):
    """Finish signing in, with the parameters that the provider has sent back."""

    attempt: Annotated[str, Meta(min_length=1, max_length=4_000)]
    state: Text
    code: Annotated[str, Meta(min_length=1, max_length=8_000)]
    iss: Text | None = None
    wanted: Wanted = "session"


class AccessRequestInfo(Reply, frozen=True, kw_only=True):
    """Somebody who has signed in at the provider and waits for an admin.

    People may be able to choose their name and address at the provider, so these prove nothing.
    """

    id: str
    issuer: str
    subject: str
    name: str
    email: str
    is_email_verified: bool
    asked_at_us: int


class Approval(Record, frozen=True, kw_only=True):
    """Let somebody in who waits."""

    name: UserName
    """The name of a new user, or with ``is_existing`` of the user whom they sign in as."""
    is_existing: bool = False
    role: Role | None = None
    unix: UnixName | None = None
    """A new user has no Unix account unless this names one."""
