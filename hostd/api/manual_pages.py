"""Serves the manual of this version at ``/manual/``, with a sidebar and a search, and no script."""

from __future__ import annotations

import asyncio
import atexit
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from html import escape
from itertools import pairwise
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import quote

from aiohttp import web

import hostd
from hostd.api import webui
from hostd.api.manual_sidebar import INTERNALS, sidebar
from hostd.shared import manual
from hostd.store.engine.text_search import Match, TextIndex

if TYPE_CHECKING:
    from markdown_it.token import Token

BASE = "/manual/"
HITS_MAX, WORDS_MAX, CANDIDATES_MAX = 40, 10, 300
GUIDE_FACTOR = 2.0
"""A guide comes before the reference's many short sections on the same subject."""
STOP_WORDS = frozenset(
    re.findall(
        r"\w+",
        "a am an and are be can could do does for from how i if in is it me my of on or our should"
        " that the there this to was we what when where which who why will with would you your s t",
    )
)
"""A search leaves out these filler words, which say nothing about a question's subject."""
_PAGE = """<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title} · hostd manual</title>
<link rel="icon" href="/ui/{assets}/icon.svg">
<link rel="stylesheet" href="/ui/{assets}/app.css">
<link rel="stylesheet" href="/ui/{assets}/manual.css">
</head>
<body class="manual">
<header>
<a href="{base}">Manual of hostd {version}</a>
<form action="{base}" role="search">
<input type="search" name="q" value="{query}" aria-label="Search the manual" placeholder="Search">
</form>
<a class="to-contents" href="#manual-contents">Contents</a>
<a href="/">Web UI</a>
</header>
<div class="columns">
<main>{content}</main>
<nav id="manual-contents" aria-label="Contents">{sidebar}</nav>
</div>
</body>
</html>
"""


@dataclass(frozen=True)
class Section:
    """A heading with its text, which is the unit of the search."""

    address: str
    page_title: str
    heading: str
    text: str
    order: int
    """The position of the section on its page, counted from 0."""

    @property
    def title(self) -> str:
        """The heading, after that of its page."""
        is_top = self.heading == self.page_title
        return self.heading if is_top else f"{self.page_title}: {self.heading}"


class Hit(NamedTuple):
    """A section that the search has found, and the passage with the words."""

    section: Section
    excerpt: str


@dataclass(frozen=True)
class Page:
    """A rendered page."""

    title: str
    html: str
    sections: tuple[Section, ...]
    headings: tuple[tuple[str, str], ...]
    """The anchor and the text of each heading of the second level."""


def anchor_of(heading: str) -> str:
    """Return the id that GitHub gives a heading, so that the same links work in both places."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def _label_cells(tokens: Sequence[Token]) -> None:
    """Give each cell the head of its column, which a narrow screen shows in front of it."""
    heads: list[str] = []
    cells = 0
    for token, following in pairwise(tokens):
        if token.type == "table_open":
            heads, cells = [], 0
        elif token.type == "th_open":
            heads.append(following.content.replace("`", ""))
        elif token.type == "td_open":
            token.attrSet("data-head", heads[cells % len(heads)])
            cells += 1


@cache
def rendered(name: str) -> Page:
    """Return a page of ``manual.pages()`` as HTML. Blocks."""
    from markdown_it import MarkdownIt  # noqa: PLC0415 - the daemon starts without it

    markdown = MarkdownIt("commonmark", {"html": False}).enable("table")
    tokens = markdown.parse(manual.text_of(name))
    parts: list[tuple[str, str, list[str]]] = []
    headings = []
    uses: Counter[str] = Counter()
    for token, following in pairwise(tokens):
        if token.type == "heading_open":
            plain = anchor_of(following.content)
            anchor = f"{plain}-{uses[plain]}" if uses[plain] else plain  # As GitHub numbers them.
            uses[plain] += 1
            token.attrSet("id", anchor)
            parts.append((anchor, following.content.replace("`", ""), []))
            if token.tag == "h2":
                headings.append((anchor, following.content))
        elif parts and following.type in ("inline", "fence"):
            parts[-1][2].append(
                "".join(each.content or " " for each in following.children or [following])
            )
        is_in_error_table = token.type == "td_open" and name == "reference/errors"
        if is_in_error_table and (code := re.fullmatch(r"`([a-z_]+)`", following.content)):
            token.attrSet("id", code[1])
        for child in token.children or ():
            if child.type == "link_open" and "://" not in (target := str(child.attrs["href"])):
                child.attrSet("href", re.sub(r"\.md(?=#|$)", "", target))
    _label_cells(tokens)
    html = markdown.renderer.render(tokens, markdown.options, {})
    # What scrolls sideways on a narrow screen must be reachable with the keyboard.
    html = re.sub(r"<(table|pre)>", r'<\1 tabindex="0">', html)
    title = parts[0][1]
    sections = (
        Section(
            f"{BASE}{name}#{quote(anchor)}",
            title,
            heading,
            " ".join(" ".join(texts).split()),
            order,
        )
        for order, (anchor, heading, texts) in enumerate(parts)
    )
    return Page(title, html, tuple(sections), tuple(headings))


@cache
def _index() -> tuple[list[Section], TextIndex]:
    names = (each for each in manual.pages() if not each.startswith((INTERNALS, "index")))
    sections = [section for name in names for section in rendered(name).sections]
    index = TextIndex((each.heading, each.page_title, each.text) for each in sections)
    atexit.register(index.close)
    return sections, index


def search(query: str) -> list[Hit]:
    """Return the sections that answer a question or have some words, the best first. Blocks."""
    typed = re.findall(r"\w+(?:[-./]\w+)*", query.casefold())
    words = ([each for each in typed if each not in STOP_WORDS] or typed)[:WORDS_MAX]
    if not words:
        return []
    sections, index = _index()

    def weighted(match: Match) -> float:
        section = sections[match.position]
        is_guide = not section.address.startswith(f"{BASE}reference/")
        # A page begins with what most readers need, and goes on to rarer cases.
        return match.relevance * (GUIDE_FACTOR if is_guide else 1) * (1 + 1 / (3 + section.order))

    # A question often has a word that its answer lacks, so sections with some of them follow.
    found: dict[int, Match] = {}
    for needs_all in (True, False):
        matches = index.search(words, needs_all=needs_all, limit=CANDIDATES_MAX)
        for match in sorted(matches, key=weighted, reverse=True):
            found.setdefault(match.position, match)
    return [Hit(sections[each.position], each.excerpt) for each in found.values()][:HITS_MAX]


def _results(query: str) -> str:
    items = []
    for section, excerpt in search(query):
        link = f'<a href="{escape(section.address)}">{escape(section.title)}</a>'
        items.append(f"<li>{link}<p>{escape(excerpt)}</p></li>")
    found = (
        f'<ol class="hits">{"".join(items)}</ol>' if items else "<p>No page has these words.</p>"
    )
    return f"<h1>Search for “{escape(query)}”</h1>{found}"


def _respond(name: str, query: str) -> web.Response:
    if name.endswith(".png") and name in manual.files():
        picture = manual.files()[name].read_bytes()
        return web.Response(body=picture, content_type="image/png", headers=webui.HEADERS)
    status = 200
    headings: tuple[tuple[str, str], ...] = ()
    if query:
        title, content = "Search", _results(query)
    elif name in manual.pages():
        page = rendered(name)
        title, headings = page.title, page.headings
        content = page.html
    else:
        status, title = 404, "No such page"
        content = f'<h1>{title}</h1><p><a href="{BASE}">The index</a> lists all pages.</p>'
    text = _PAGE.format(
        title=escape(title),
        assets=webui.assets().version,
        base=BASE,
        version=hostd.__version__,
        query=escape(query),
        content=content,
        sidebar=sidebar(BASE, name, headings),
    )
    return web.Response(text=text, status=status, content_type="text/html", headers=webui.HEADERS)


async def show_manual(request: web.Request) -> web.Response:
    """GET /manual/{page}: a page or a picture; with ``?q=``, the results of a search."""
    if not request.path.startswith(BASE):
        return web.Response(status=302, headers={"Location": BASE})
    name = request.path.removeprefix(BASE).removesuffix(".md") or "index"
    query = request.query.get("q", "")[:200].strip()
    return await asyncio.to_thread(_respond, name, query)
