"""Finds what a new command has in the place of a sweep's placeholders. Pure.

People copy a task's command with its values filled in, edit it, and rerun the task. Its row of
``--each`` may then no longer say what it runs with.
"""

from __future__ import annotations

import contextlib
import re
import shlex
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from difflib import SequenceMatcher

from hostd.jobs.resuming import line_position

WORDS_MAX = 300
"""Longer commands are not aligned, because that takes quadratic time."""
_NAMED = re.compile(r"([-+]{0,2}[A-Za-z_][\w./-]*)=(.*)", re.DOTALL)
_FLAG = re.compile(r"--?[A-Za-z][\w.-]*|.*=")


def values_in(
    command: Sequence[str], submitted: Sequence[str], values: Mapping[str, str]
) -> dict[str, str]:
    """Return a task's values as a command has them, without those that cannot be found there.

    Args:
        submitted: the sweep's first command, with its placeholders.
    """
    template = _words(submitted)
    old = [_filled(word, values) for word in template]
    new = [_filled(word, values) for word in _words(command)]
    successors = dict(_successors(old, new))
    found = {}
    for name, value in values.items():
        mark = f"{{{name}}}"
        places = [at for at, word in enumerate(template) if mark in word.replace(f"${mark}", "")]
        # "--lr {lr}" says more about the rate than "--out runs/{lr}".
        places = [at for at in places if template[at] == mark] or places
        for at in (each for each in places if each in successors):
            before, _, after = (_filled(part, values) for part in template[at].partition(mark))
            word = successors[at]
            if word.startswith(before) and word[len(before) :].endswith(after):
                found[name] = word[len(before) :].removesuffix(after)
                break
        else:
            if not places or any(mark in word for word in command):
                found[name] = value
    return found


def _filled(word: str, values: Mapping[str, str]) -> str:
    return re.sub(r"(?<!\$)\{([^{}]+)\}", lambda found: values.get(found[1], found[0]), word)


def _words(command: Sequence[str]) -> list[str]:
    """Split a shell's line, and each ``name=value``."""
    words = list(command)
    if (position := line_position(words)) is not None:
        with contextlib.suppress(ValueError):
            words[: position + 1] = shlex.split(words[position])
    parts: list[str] = []
    for word in words:
        if named := _NAMED.fullmatch(word):
            parts += [named[1] if word.startswith("-") else f"{named[1]}=", named[2]]
        else:
            parts.append(word)
    return parts


def _successors(old: Sequence[str], new: Sequence[str]) -> Iterator[tuple[int, str]]:
    """Yield the places of old words, each with the new word that has taken its role."""
    after_flag = {word: new[at + 1] for at, word in enumerate(new[:-1]) if _FLAG.fullmatch(word)}
    named = {at + 1 for at, word in enumerate(old) if _FLAG.fullmatch(word)}
    counts = Counter(old)
    repeated = {at for at in named if counts[old[at - 1]] > 1}
    for at in named - repeated:
        if old[at - 1] in after_flag:
            yield at, after_flag[old[at - 1]]
    if max(len(old), len(new)) > WORDS_MAX:
        return
    # Any number matches any other, so that "0.1 10" and "10 50" are aligned by their places.
    shapes = [[re.sub(r"-?\d[\d.e-]*", "0", word) for word in words] for words in (old, new)]
    matcher = SequenceMatcher(None, shapes[0], shapes[1], autojunk=False)
    for _, start, end, new_start, new_end in matcher.get_opcodes():
        if end - start == new_end - new_start:
            for at, word in enumerate(new[new_start:new_end], start):
                if at not in named or at in repeated:
                    yield at, word
