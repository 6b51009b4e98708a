"""Finds the pages of this version's manual, for the web UI and for ``hostctl manual``."""

from __future__ import annotations

import re
from difflib import get_close_matches
from functools import cache
from pathlib import Path

from hostd.errors import NotFoundError

PACKAGE = Path(__file__).resolve().parents[1]
FOLDERS = (PACKAGE / "docs", PACKAGE.parent / "docs")
"""Where a wheel has the manual, and where a checkout has it."""
MENTION = re.compile(r"\bdocs/([\w/-]+)\.md(#[\w-]+)?")
"""How messages name a page, and perhaps one of its headings."""


def folder() -> Path:
    """Return the manual's folder."""
    found = next((each for each in FOLDERS if (each / "index.md").is_file()), None)
    if found is None:
        raise NotFoundError("this installation has no manual", hint="install hostd from its wheel")
    return found


@cache
def files() -> dict[str, Path]:
    """Return the manual's pages and pictures by their paths, such as ``use/gpus.md``."""
    top = folder()
    found = (each for each in sorted(top.rglob("*")) if each.suffix in (".md", ".png"))
    return {each.relative_to(top).as_posix(): each for each in found}


def pages() -> list[str]:
    """Return the names of all pages, such as ``use/gpus``."""
    return [name.removesuffix(".md") for name in files() if name.endswith(".md")]


def text_of(page: str) -> str:
    """Return the Markdown of a page without its comments.

    The name's folder, ``docs/`` and ``.md`` may be left out.

    Raises:
        NotFoundError: no page has this name.
    """
    wanted = page.partition("#")[0].removeprefix("docs/").removesuffix(".md")
    short_names = {each.rpartition("/")[2]: each for each in pages()}
    name = wanted if wanted in pages() else short_names.get(wanted)
    if name is None:
        similar = get_close_matches(wanted.rpartition("/")[2], short_names, 1)
        hint = f"did you mean {similar[0]}?" if similar else "hostctl manual lists the pages"
        raise NotFoundError(f"the manual has no page {page[:80]!r}", hint=hint)
    text = files()[f"{name}.md"].read_text(encoding="utf-8")
    return re.sub(r"(?ms)^ *<!--.*?-->$\n?", "", text)
