"""One POST to an address that a user chose.

The daemon reaches what containers cannot, so it connects to public IPv4 addresses of other machines
only, and to ``api.callback_networks``. The address is checked where the socket is made, after every
name and notation is resolved. No redirect is followed, no proxy used and no reply body read.
"""

from __future__ import annotations

import errno
import hmac
import socket
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

import aiohttp
import psutil

from hostd.clock import Clock
from hostd.config import Config
from hostd.errors import InvalidError
from hostd.model import AppRequest
from hostd.peer import Cluster
from hostd.runtime.attachments import Attachments

KEY_VARIABLE = "HOSTD_CALLBACK_KEY"
TIMEOUT_S = 10.0
"""Of one attempt, from the name's resolution to the status."""


async def signing_key(attachments: Attachments, secrets: Sequence[str]) -> bytes:
    """The key among the secrets of a function.

    Raises:
        InvalidError: none has it.
        NotFoundError: one was deleted.
    """
    for secret in reversed(secrets):
        if key := (await attachments.variables(secret)).get(KEY_VARIABLE):
            return key.encode()
    raise InvalidError(
        f"callback_url needs a key to sign with, and no secret of the function has {KEY_VARIABLE}",
        hint=f"hostctl secret create NAME {KEY_VARIABLE}=…, and name it in secrets=",
    )


async def check_keys(attachments: Attachments, app: AppRequest) -> None:
    """Refuse an app whose callbacks could not be signed; see ``signing_key``."""
    for spec in app.functions:
        if spec.callback_url:
            await signing_key(attachments, spec.secrets)


def is_allowed(address: str, opened: str, hosts: Collection[str]) -> bool:
    """Whether it is in one of the opened networks, or public and none of the cluster's."""
    try:
        ip = IPv4Address(address)
    except ValueError:
        return False
    if any(ip in IPv4Network(each) for each in opened.replace(",", " ").split()):
        return True
    return ip.is_global and not ip.is_multicast and address not in hosts


@dataclass(frozen=True)
class Webhooks:
    """Posts to users' URLs, and refuses the addresses that they may not reach."""

    config: Config
    clock: Clock
    cluster: Cluster

    def _socket(self, address: str) -> socket.socket:
        hosts = {row.address.rpartition(":")[0] for row in self.cluster.hosts.values()}
        hosts |= {each.address for found in psutil.net_if_addrs().values() for each in found}
        if not is_allowed(address, self.config.api.callback_networks, hosts):
            raise OSError(
                errno.EACCES, "its address is neither public nor in api.callback_networks"
            )
        return socket.socket(socket.AF_INET, socket.SOCK_STREAM)

    async def post(self, url: str, body: bytes, key: bytes | None) -> str:
        """Why the receiver has not taken it.

        Empty when it has. Without the URL, a secret at times.
        """
        at_s = str(self.clock.wall_us() // 1_000_000)
        headers = {"Content-Type": "application/json", "Hostd-Timestamp": at_s}
        if key is not None:
            signature = hmac.digest(key, f"{at_s}.".encode() + body, "sha256").hex()
            headers["Hostd-Signature"] = f"sha256={signature}"
        connector = aiohttp.TCPConnector(
            family=socket.AF_INET, socket_factory=lambda info: self._socket(str(info[4][0]))
        )
        timeout = aiohttp.ClientTimeout(total=TIMEOUT_S)
        try:
            async with (
                aiohttp.ClientSession(connector=connector, timeout=timeout) as session,
                session.post(url, data=body, headers=headers, allow_redirects=False) as answer,
            ):
                return "" if answer.status // 100 == 2 else f"the receiver answered {answer.status}"
        except TimeoutError:
            return f"the receiver did not answer in {TIMEOUT_S:g} s"
        except (aiohttp.ClientError, OSError, ValueError) as error:
            reason = error.strerror if isinstance(error, aiohttp.ClientConnectorError) else None
            return f"the receiver cannot be reached: {reason or type(error).__name__}"
