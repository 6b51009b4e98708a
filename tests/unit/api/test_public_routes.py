"""Each route says whether it is public, and the manual shows only those that are."""

import re
from pathlib import Path

import pytest

from hostd.api.route import V1, Route, route
from hostd.api.server import ROUTES

ROOT = Path(__file__).resolve().parents[3]
MANUAL = sorted(set(ROOT.glob("docs/**/*.md")) - set(ROOT.glob("docs/internals/**/*.md")))
USERS_PAGES = [ROOT / "README.md", *MANUAL]
_MENTION = re.compile(
    r"(?:\b(?P<method>GET|POST|PUT|PATCH|DELETE) |`|https?://[^\s/]+|\$HOSTD_URL)"
    r"(?P<path>/[\w./{}$-]*[\w}])"
)


def routes_named_in(text: str) -> set[Route]:
    """Return the routes whose paths stand after a method, in an address or in backticks.

    A path needs its prefix unless a method precedes it, since ``/jobs`` is also a directory.
    A path without a method names the routes of all methods.
    """
    named = set()
    for method, path in _MENTION.findall(text):
        is_below_prefix = bool(method) and not _routes_at(method, path)
        named |= _routes_at(method, V1 + path if is_below_prefix else path)
    return named


def _routes_at(method: str, path: str) -> set[Route]:
    return {
        each
        for each in ROUTES
        if method in ("", each.method)
        and re.fullmatch(re.sub(r"\{[^}]*\}", "[^/]+", each.path), path)
    }


def operations(routes: set[Route]) -> list[str]:
    return sorted(f"{each.method} {each.path}" for each in routes)


@pytest.mark.parametrize("page", USERS_PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_every_route_that_a_guide_or_the_reference_names_is_public(page):
    named = routes_named_in(page.read_text())
    assert operations({each for each in named if not each.public}) == []


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("at `/metrics`.", ["GET /metrics"]),
        ('curl "https://gpu1:7900/client.py" | python', ["GET /client.py"]),
        ("curl $HOSTD_URL/api/v1/hosts/gpu1/disk?x=1", ["GET /api/v1/hosts/{id}/disk"]),
        ("Send `POST /jobs/ID/hold`.", ["POST /api/v1/jobs/{id}/hold"]),
        ("`/api/v1/secrets`", ["GET /api/v1/secrets", "PUT /api/v1/secrets"]),
        ("the directory `/jobs`", []),
    ],
)
def test_the_ways_to_name_a_route_are_recognised(text, expected):
    assert operations(routes_named_in(text)) == expected


def test_the_reference_lists_every_public_route():
    listed = routes_named_in((ROOT / "docs/reference/api.md").read_text())
    assert operations({each for each in ROUTES if each.public} - listed) == []


def test_a_route_must_say_whether_it_is_public():
    with pytest.raises(TypeError, match="public"):
        route("GET /things")
