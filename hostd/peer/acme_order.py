"""A program that orders one certificate by ACME (RFC 8555); the home of the library ``acme``.

The library blocks and sleeps, and is needed every other month: in a process of its own it costs the
daemon no memory and can be ended. The arguments of ``order`` come as JSON on standard input, the
chain goes to standard output. The daemons answer the HTTP-01 challenges.
"""

from __future__ import annotations

import json
import sys
from typing import Any

from acme import challenges, client, crypto_util, errors, messages
from josepy.jwa import ES256
from josepy.jwk import JWKEC


def order(*, directory: str, ca_bundle: str, account_key: str, domain: str, key: str) -> str:
    """The chain for a domain and its key; all in PEM."""
    account = JWKEC.load(account_key.encode())
    verify: Any = ca_bundle or True  # Any: it goes to requests, which also takes a path.
    network = client.ClientNetwork(account, alg=ES256, verify_ssl=verify, user_agent="hostd")
    ca = client.ClientV2(client.ClientV2.get_directory(directory, network), network)
    try:
        ca.new_account(messages.NewRegistration.from_data(terms_of_service_agreed=True))
    except errors.ConflictError as known:
        network.account = messages.RegistrationResource(
            uri=known.location, body=messages.Registration()
        )
    placed = ca.new_order(crypto_util.make_csr(key.encode(), [domain]))
    for authorization in placed.authorizations:
        if authorization.body.status == messages.STATUS_PENDING:
            for each in authorization.body.challenges:
                if isinstance(each.chall, challenges.HTTP01):
                    ca.answer_challenge(each, each.chall.response(account))
    return str(ca.poll_and_finalize(placed).fullchain_pem)


if __name__ == "__main__":
    try:
        sys.stdout.write(order(**json.load(sys.stdin)))
    except (errors.Error, OSError, ValueError) as error:
        sys.exit(f"{type(error).__name__}: {error}")
