"""Finds the names of the adapters on an engine's command line. Pure.

vLLM takes an adapter's name as a request's ``model``. SGLang takes ``BASE:ADAPTER``, and lets the
base model answer for any name without a colon, even for one that it lists as an adapter.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from itertools import takewhile
from string import Template

from hostd.errors import InvalidError

_VLLM_OPTION = re.compile(r"--lora[-_]modules?(?:=(.*))?", re.DOTALL)
_SGLANG_OPTION = re.compile(r"--lora[-_]paths?(?:=(.*))?", re.DOTALL)
_VALUE = re.compile(r"(?![-&|;<>]|\d>).*[=/{]", re.DOTALL)
"""The next option ends the values, and so does a shell's operator or the next command."""


def adapter_names(
    command: Sequence[str], variables: Mapping[str, str], served_path: str = ""
) -> dict[str, str]:
    """Return each name by which requests ask for an adapter, with the engine's name for it.

    The adapter at ``served_path`` also gets the name in the variable ``MODEL_NAME``.

    Raises:
        InvalidError: the JSON of an adapter is malformed.
    """
    words = [Template(each).safe_substitute(variables) for each in _words(command)]
    model = variables["MODEL_NAME"]
    base = model.partition(":")[0]
    names = {}
    for option, prefix in ((_VLLM_OPTION, ""), (_SGLANG_OPTION, f"{base}:")):
        for name, path in map(_name_and_path, _values(words, option)):
            if not name or "$" in name:
                continue
            names[name] = names[prefix + name] = prefix + name
            if served_path and path.rstrip("/;") == served_path:
                names[model] = prefix + name
    return names


def _words(command: Sequence[str]) -> Iterator[str]:
    """Yield the words of a command, and those of a line that it gives to a shell."""
    for word in command:
        if not re.search(r"\s--lora", word):
            yield word
            continue
        try:
            yield from shlex.split(word.replace("\\\n", ""))
        except ValueError:  # A shell's syntax is richer than that of shlex.
            yield from word.split()


def _values(words: Sequence[str], option: re.Pattern[str]) -> list[str]:
    """Return the values of an option. Of two equal options, both engines take the last."""
    values: list[str] = []
    for place, word in enumerate(words):
        if (found := option.fullmatch(word)) is None:
            continue
        following = takewhile(_VALUE.match, words[place + 1 :])
        values = [found[1]] if found[1] else list(following)
    return values


def _name_and_path(value: str) -> tuple[str, str]:
    if not value.lstrip().startswith("{"):
        name, _, path = value.partition("=")
        return name, path or name
    try:
        fields = {key.removeprefix("lora_"): each for key, each in json.loads(value).items()}
        return str(fields["name"]), str(fields["path"])
    except (ValueError, KeyError):
        text = f"the adapter {value!r:.200} is not JSON with a name and a path"
        raise InvalidError(text, hint="write NAME=PATH") from None
