"""Decides whether a credential opens a private web endpoint."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from hostd.api.auth.endpoint_passes import EndpointPasses
from hostd.api.auth.proxy_auth import identity_behind
from hostd.control.access.identities import Identities
from hostd.control.access.things import of_app
from hostd.errors import NotFoundError, PermissionDeniedError
from hostd.functions import Scheduler
from hostd.functions.endpoints import Endpoint
from hostd.ids import AppId
from hostd.model import Identity, may
from hostd.store import Store
from hostd.store.access.rule import Thing, has_access, refusal

REMEMBERED_US: Final = 1_000_000
"""How long a credential is not looked up again, unless the state changes earlier."""
REMEMBERED_MAX: Final = 4_096


class Credential(msgspec.Struct, frozen=True, array_like=True):
    """What a request has shown, and the endpoint that it has asked for."""

    kind: Literal["token", "pass", "code"]
    text: str
    """A token, a pass, or the name of the person whose code in a container asks."""
    site: str
    """Where a pass was shown as a cookie; empty for a pass in an address."""
    label: str
    app_id: str
    environment: str

    @classmethod
    def of(
        cls, endpoint: Endpoint, kind: Literal["token", "pass", "code"], text: str, site: str = ""
    ) -> Credential:
        """Return a credential that was shown to an endpoint."""
        function = endpoint.pool.function
        return cls(kind, text, site, endpoint.label, function.app_id, function.environment)

    def __repr__(self) -> str:
        return f"<a {self.kind} for {self.label}>"


async def _app(store: Store, dispatcher: Scheduler, app_id: str) -> Thing:
    """A host that does not lead knows only the stored apps; NotFoundError."""
    return of_app(store, await store.apps.get(app_id) or dispatcher.app(AppId(app_id)))


async def check_may_open(store: Store, dispatcher: Scheduler, who: Identity, app_id: str) -> None:
    """Refuse somebody who may not open the private endpoints of an app.

    A request runs the app's code, so a viewer needs more than to be a member of the lab.

    Raises:
        PermissionDeniedError: the app is not shared with them.
    """
    app = await _app(store, dispatcher, app_id)
    if not has_access(store, who.name, who.role, app, "read", with_lab=may(who.role, "user")):
        raise refusal(store, app, who.name, "read")


class EndpointAccess:
    """Looks credentials up in this host's copy of the state, and remembers those that open."""

    def __init__(self, identities: Identities, dispatcher: Scheduler) -> None:
        self._dispatcher = dispatcher
        self._identities = identities
        self._opening: set[Credential] = set()
        self._applied = -1
        self._until_us = 0

    def is_known_to_open(self, credential: Credential) -> bool:
        """Return whether a credential has opened its endpoint a moment ago, in the same state."""
        applied = self._identities.store.statistics().applied
        now_us = self._identities.clock.monotonic_us()
        if applied != self._applied or now_us >= self._until_us:
            self._opening, self._applied, self._until_us = set(), applied, now_us + REMEMBERED_US
        return credential in self._opening

    async def look_up(self, credential: Credential) -> bool:
        """Return whether a credential is valid, and so opens its endpoint.

        Raises:
            PermissionDeniedError: it is valid, but the app is not shared with its bearer.
            NotFoundError: the app is gone.
        """
        opening = self._opening  # If the set is replaced meanwhile, this answer is too old for it.
        if (who := await self._identity_of(credential)) is None:
            return False
        await check_may_open(self._identities.store, self._dispatcher, who, credential.app_id)
        if len(opening) < REMEMBERED_MAX:
            opening.add(credential)
        return True

    async def opens(self, credential: Credential) -> bool:
        """Return whether a request that a credential has admitted may go on."""
        try:
            return self.is_known_to_open(credential) or await self.look_up(credential)
        except PermissionDeniedError:
            return False
        except NotFoundError:
            # The credential is valid, and no new leader knows this undeployed app yet.
            return True

    async def _identity_of(self, credential: Credential) -> Identity | None:
        if credential.kind == "code":  # It has no more than a user's role, whoever has written it.
            return Identity(name=credential.text, role="user", via="token")
        if not credential.text.isascii():
            return None
        if credential.kind == "token":
            return await identity_behind(self._identities, credential.text, credential.environment)
        passes = EndpointPasses(self._identities, credential.app_id, credential.label)
        return await passes.bearer_of(credential.text, credential.site)
