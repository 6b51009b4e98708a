"""The public routes of the API, from their ``@route`` declarations."""

from __future__ import annotations

import re
from collections.abc import Iterator

from hostd.api.route import V1, Route
from hostd.api.server import PUBLIC_ROUTES
from scripts.reference.markdown import blocks, prose, table

OUTSIDE = f"Outside `{V1}`"


def lists() -> dict[str, str]:
    """Return the page's lists by the names of their regions."""
    return {"routes": blocks(_groups())}


def _groups() -> Iterator[str]:
    groups: dict[str, list[Route]] = {}
    for route in sorted(PUBLIC_ROUTES, key=lambda each: (each.path, each.method)):
        groups.setdefault(_heading(route), []).append(route)
    for heading in sorted(groups, key=lambda each: (each == OUTSIDE, each)):
        yield f"### {heading}"
        yield table(("route", "role", "what it does"), map(_row, groups[heading]))


def _heading(route: Route) -> str:
    """Name the first part of the path, so that ``/usage`` and ``/usage.csv`` stand together."""
    found = re.match(rf"{V1}(/[\w-]+)", route.path)
    return f"`{found[1]}`" if found else OUTSIDE


def _row(route: Route) -> tuple[str, str, str]:
    path = re.sub(r":[^}]*}", "}", route.path.removeprefix(V1))
    sentences = [prose(route.summary)]
    sentences += [f"`?{name}=`: {prose(text).removesuffix('.')}" for name, text in route.query]
    role = "anybody" if route.without_token else route.needs
    return f"`{route.method} {path}`", role, ". ".join(sentences) + "."
