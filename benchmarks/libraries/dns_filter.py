"""A sandbox's DNS query is read and answered by our code, and by dnspython."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from ipaddress import IPv4Address
from typing import Any

import dns.message
import dns.rcode
import dns.rrset

from benchmarks.libraries.compare import compare, import_cost
from hostd.sandbox.dns import NOERROR, NXDOMAIN, TTL_S, Query


def _ours(data: bytes, code: int, addresses: Sequence[IPv4Address]) -> bytes:
    query = Query.parse(data)
    assert query is not None
    return query.answer(code, addresses)


def _library(data: bytes, code: int, addresses: Sequence[IPv4Address]) -> bytes:
    query = dns.message.from_wire(data, question_only=True)
    answer = dns.message.make_response(query, recursion_available=True)
    answer.set_rcode(dns.rcode.Rcode(code))
    if addresses:
        name = query.question[0].name
        answer.answer.append(dns.rrset.from_text(name, TTL_S, "IN", "A", *map(str, addresses)))
    return bytes(answer.to_wire(want_shuffle=False))


def measure() -> dict[str, Any]:
    """Answer a query for a name that is refused, and one for a name with four addresses."""
    data = dns.message.make_query("files.example.org", "A").to_wire()
    four = [IPv4Address(f"192.0.2.{last}") for last in range(1, 5)]
    figures: dict[str, Any] = {"import": import_cost("dns.message")}
    for name, case in {"refused": (NXDOMAIN, []), "4 addresses": (NOERROR, four)}.items():
        ours, library = partial(_ours, data, *case), partial(_library, data, *case)
        assert ours() == library()
        figures[name] = compare(ours, library, 500)
    return figures
