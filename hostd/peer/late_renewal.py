"""Renews the certificate of a worker that was switched off until after its end.

TLS refuses such a host, so it asks a member as a stranger would: ``POST /renew`` on the hosts'
port. It shows its old certificate, and a request that the same key has signed. The new certificate
is for that key again, so it is useless to anybody who has only copied the request.
"""

from __future__ import annotations

import ssl

import aiohttp
import msgspec

from hostd.errors import ConnectionError, from_problem
from hostd.ids import HostId
from hostd.peer.trust import Trust, server_name_of

TIMEOUT_S = 20.0


class LateRenewal(msgspec.Struct, frozen=True):
    """The body of the request. The answer is the new certificate."""

    certificate: str
    signing_request: str


async def renew_late(trust: Trust, member: HostId, address: str) -> str:
    """Return a new certificate from a member, which must prove that it is that host.

    Raises:
        Error: the member cannot be reached, or refuses.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(cadata=trust.ca_certificate)
    body = msgspec.json.encode(LateRenewal(trust.certificate, trust.renewal_request()))
    url, name = f"https://{address}/renew", server_name_of(member)
    try:
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=TIMEOUT_S)) as session,
            session.post(url, data=body, ssl=context, server_hostname=name) as answer,
        ):
            if answer.status != 200:
                raise from_problem(await answer.json())
            return await answer.text()
    except (aiohttp.ClientError, OSError) as error:
        raise ConnectionError(f"host {member} does not answer at {address}: {error}") from error
