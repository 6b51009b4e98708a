"""Reads the code blocks of the manual's pages, and turns a page into a shell script.

A block of ``sh`` runs, unless the line before it is ``<!-- not run: REASON -->``. After the line
``<!-- run on two hosts -->``, it is a step of ``tests/cluster/test_manual_on_two_hosts.py`` instead.
A block of any language is saved as a file if the text before it says "Save this as `NAME`".
"""

import re
import textwrap
from dataclasses import dataclass

from tests.daemon_process import ROOT

_BLOCK = re.compile(r"(?ms)(.*?)^ *```(\w*)\n(.*?)^ *```$")


@dataclass(frozen=True)
class Block:
    language: str
    code: str
    saved_as: str | None
    not_run_because: str | None
    needs_two_hosts: bool

    @property
    def is_shell(self):
        return self.language == "sh" and not self.saved_as

    @property
    def script(self):
        if self.saved_as:
            return f"cat > {self.saved_as} <<'END_OF_FILE'\n{self.code}END_OF_FILE\n"
        return self.code if self.is_shell else ""


def pages_of(part):
    """Return the names of the pages in one folder of the manual, such as ``use/gpus``."""
    return sorted(f"{part}/{path.stem}" for path in (ROOT / "docs" / part).glob("*.md"))


def blocks_in(text):
    found = []
    for before, language, code in _BLOCK.findall(text):
        paragraph = before.rstrip().rpartition("\n\n")[2]
        name = re.search(r"Save this as `(.+?)`", paragraph)
        reason = re.search(r"<!-- not run:(.*)-->$", paragraph)
        found.append(
            Block(
                language,
                textwrap.dedent(code),
                saved_as=name and name[1],
                not_run_because=reason and reason[1].strip(),
                needs_two_hosts=paragraph.endswith("<!-- run on two hosts -->"),
            )
        )
    return found


def blocks_of(page, beginning=""):
    text = (ROOT / f"docs/{page}.md").read_text()
    return blocks_in(text[text.index(beginning) :])


def script_of(page, beginning=""):
    """Return the blocks that run on one host, in their order, from the text ``beginning`` on."""
    blocks = (each for each in blocks_of(page, beginning) if not each.needs_two_hosts)
    return "".join(each.script for each in blocks if each.not_run_because is None)
