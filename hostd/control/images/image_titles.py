"""Describes an image by what it was made of, so that people can tell those without names apart."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

from hostd.errors import Error
from hostd.fs import ImageStore
from hostd.fs.versions.patching import view_of
from hostd.ids import ImageId

PACKAGES_NAMED, STEP_CHARS_MAX = 6, 40
_INSTALLERS = {"pip", "pip3", "uv", "apt", "apt-get", "conda", "mamba", "micromamba", "npm"}
_LIST_FLAGS = ("-r", "--requirement", "-f", "--file")
_VALUE_FLAGS = (
    "-c", "--channel", "-n", "--name", "-i", "--index-url", "--extra-index-url", "--find-links",
    "--python", "-o", "-p", "--prefix",
)  # fmt: skip


def title_of(history: Sequence[str], read: Callable[[str], str] | None = None) -> str:
    """Return an image's base and what was added to it: ``debian_slim + torch==2.4, numpy``.

    Args:
        read: returns the text of a requirements file in the image, or nothing.
    """
    if not history:
        return ""
    base = history[0].removeprefix("FROM ").partition("@")[0][: 2 * STEP_CHARS_MAX]
    added = list(dict.fromkeys(name for step in history[1:] for name in _installed(step, read)))
    if more := added[PACKAGES_NAMED:]:
        return f"{base} + {', '.join(added[:PACKAGES_NAMED])} and {len(more)} more"
    changes = [step for step in history[1:] if step.startswith(("RUN", "COPY", "ADD"))]
    if not added and history[1:]:
        text = " ".join(_words((changes or history)[-1]))
        added = [text if len(text) <= STEP_CHARS_MAX else text[: STEP_CHARS_MAX - 1] + "…"]
    return f"{base} + {', '.join(added)}" if added else base


def _words(step: str) -> list[str]:
    command = step.removeprefix("RUN ")
    with suppress(ValueError):
        if not command.startswith("["):
            return shlex.split(command.replace(";", " ; "))
        return [str(word) for word in json.loads(command)]
    return command.split()


def _installed(step: str, read: Callable[[str], str] | None) -> Iterator[str]:
    """Yield the packages that a step's commands install."""
    has_installer = is_installing = False
    before = ""
    for word in _words(step) if step.startswith("RUN ") else ():
        if word in ("&&", "||", ";", "|"):
            has_installer = is_installing = False
        elif not is_installing:
            is_installing = has_installer and word == "install"
            has_installer |= word.rpartition("/")[2] in _INSTALLERS
        elif before in _LIST_FLAGS and "://" not in word:
            text = read(word) if read is not None else ""
            listed = re.findall(r"(?m)^[A-Za-z][\w.-]*(?:==[\w.+]+)?(?![\w.:+-])", text)
            yield from listed or [word.rpartition("/")[2]]
        elif before not in _VALUE_FLAGS and word[:1].isalnum() and "://" not in word:
            yield word[:STEP_CHARS_MAX]  # An address is left out, since it may hold a password.
        before = word


def small_text(images: ImageStore, image: ImageId, path: str) -> str:
    """Return the text of a file that lies in the image's index on this host, else nothing."""
    with suppress(Error, OSError):
        node = view_of(images, image).tree.lookup(path.encode(errors="replace"))
        if node is not None:
            return (node.inline or b"").decode(errors="replace")
    return ""
