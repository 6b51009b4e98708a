"""The manual's sidebar, which follows the headings and lists of ``docs/index.md``."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cache
from html import escape

from hostd.shared import manual

INTERNALS = "internals/"
"""These pages are for people who change hostd. They open by link, outside sidebar and search."""


@dataclass
class Group:
    """A list of the index. Its title is empty if it stands directly below its part's heading."""

    title: str
    titles_by_page: dict[str, str] = field(default_factory=dict)


@dataclass
class Part:
    """What stands below one heading of the second level."""

    title: str
    groups: list[Group]

    def pages(self) -> list[str]:
        """Return the names of the part's pages, in the order of the index."""
        return [page for group in self.groups for page in group.titles_by_page]


@cache
def parts() -> list[Part]:
    """Return the parts of the index that list pages for users. Blocks."""
    found: list[Part] = []
    for line in manual.text_of("index").splitlines():
        item = re.match(r"[-*] \[(.+?)\]\(([\w/-]+)\.md\)", line)
        if line.startswith("## "):
            found.append(Part(line.removeprefix("## "), [Group("")]))
        elif found and line.startswith("### "):
            found[-1].groups.append(Group(line.removeprefix("### ")))
        elif found and item and not item[2].startswith(INTERNALS):
            found[-1].groups[-1].titles_by_page[item[2]] = item[1]
    return [part for part in found if part.pages()]


def sidebar(base: str, current: str, headings: Sequence[tuple[str, str]]) -> str:
    """Return the HTML, with the part of the current page open, or else the first part.

    Args:
        headings: the anchor and the text of each of the current page's sections.
    """
    own = [part for part in parts() if current in part.pages()] or parts()[:1]
    html = []
    for part in parts():
        state = " open" if part in own else ""
        html.append(f"<details{state}><summary>{_text(part.title)}</summary>")
        groups = (each for each in part.groups if each.titles_by_page)
        html += [_group(each, base, current, headings) for each in groups]
        html.append("</details>")
    return "".join(html)


def _group(group: Group, base: str, current: str, headings: Sequence[tuple[str, str]]) -> str:
    items = []
    for page, title in group.titles_by_page.items():
        if page == current:
            sections = "".join(
                f'<li><a href="#{escape(anchor)}">{_text(text)}</a></li>'
                for anchor, text in headings
            )
            link = f'<a href="{base}{page}" aria-current="page">{_text(title)}</a>'
            items.append(f"<li>{link}<ul>{sections}</ul></li>" if sections else f"<li>{link}</li>")
        else:
            items.append(f'<li><a href="{base}{page}">{_text(title)}</a></li>')
    heading = f"<p>{_text(group.title)}</p>" if group.title else ""
    return f"{heading}<ul>{''.join(items)}</ul>"


def _text(markdown: str) -> str:
    return escape(markdown.replace("`", ""))
