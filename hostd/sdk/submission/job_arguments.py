"""Gathers the options of a job from script lines, the command line and ``Job.submit``.

The result is a dict by ``Option.key`` with the values as they were typed; ``JobDraft`` checks them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hostd.errors import InvalidError
from hostd.sdk.projects.options import CREDENTIAL_KEYS
from hostd.sdk.submission.job_options import OPTIONS, Option
from hostd.sdk.submission.job_script import directives, has_sbatch_lines

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from hostd.sdk.submission.job_script import Script, Warn

_OF_COMMAND = {
    **dict.fromkeys(("-e", "--environment"), Option("environment", help="")),
    "--no-workspace": Option("no-workspace", kind=bool, help=""),
    "--wait": Option("wait", kind=bool, help=""),
}
"""The SDK accepts these flags of ``hostctl submit`` in a script too, and ignores ``--wait``."""


class ScriptOptions:
    """The options in the lines of one script, as the command line and the SDK both read them."""

    def __init__(self, more_flags: Mapping[str, Option] | None = None) -> None:
        self._flags = {**{f"--{each.flag}": each for each in OPTIONS}, **(more_flags or {})}
        self._typed = {each.key: each.absent() for each in self._flags.values()}
        self._places: dict[str, str] = {}

    def read_line(self, where: str, words: Sequence[str]) -> list[str]:
        """Take the job's options from one line, and return its other words.

        Raises:
            InvalidError: an option lacks its value, or the value is of the wrong type.
        """
        others, rest = [], iter(words)
        for word in rest:
            flag, equals, text = word.partition("=")
            if flag not in self._flags and word[:2] in self._flags:  # As in -edev.
                flag, equals, text = word[:2], "=", word[2:]
            if (option := self._flags.get(flag)) is None:
                others.append(word)
                continue
            if option.key in CREDENTIAL_KEYS:
                raise InvalidError(
                    f"{where}: a script may not set {flag}, which lends your credentials",
                    hint=f"remove it, and give {flag} yourself if you trust the project",
                )
            if option.kind is bool:
                if equals:
                    raise InvalidError(f"{where}: {flag} does not take a value")
                self._typed[option.key] = True
            elif (value := text if equals else next(rest, None)) is None:
                raise InvalidError(f"{where}: {flag} requires an argument")
            elif option.kind is list:
                self._typed[option.key].append(value)
            else:
                self._typed[option.key] = _converted(option, value, where)
            self._places[option.key] = where
        return others

    def merged(self, given: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, str]]:
        """Return all options, and the script's line for each one that only the script has.

        A given value replaces that of the script, a given list extends it, and None gives nothing.
        """
        options, places = dict(self._typed), dict(self._places)
        for key, value in given.items():
            if value is None or value == []:
                options.setdefault(key, value)
                continue
            options[key] = [*options.get(key, ()), *value] if isinstance(value, list) else value
            places.pop(key, None)
        return options, places


def _converted(option: Option, text: str, where: str) -> Any:
    try:
        return option.kind(text)
    except ValueError:
        expected = "a whole number" if option.kind is int else "a number"
        raise InvalidError(
            f"{where}: --{option.flag} is {text!r:.80}, expected {expected}"
        ) from None


def from_keywords(keywords: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments of ``Job.submit`` as they would be typed on the command line."""
    given = {}
    for option in OPTIONS:
        if option.keyword and (argument := keywords[option.keyword]) is not None:
            typed = option.from_keyword(argument)
            given[option.key] = list(typed) if option.kind is list else typed
    return given


def options_of(
    given: Mapping[str, Any], script: Script | None, warn: Warn
) -> tuple[dict[str, Any], dict[str, str]]:
    """Merge what the SDK was given with the script's lines, as ``ScriptOptions.merged`` does.

    Raises:
        InvalidError: a line is malformed.
    """
    written = ScriptOptions(_OF_COMMAND)
    lines = list(directives(script, warn)) if script else []
    if has_sbatch_lines(script):
        from hostd.sdk.submission.job_slurm import from_sbatch

        words, wishes = from_sbatch(script, warn)
        lines, given = [("#SBATCH", words), *lines], {**given, "slurm": wishes}
    for where, words in lines:
        if others := written.read_line(where, words):
            raise InvalidError(f"{where}: {others[0]!r} is not an option of a job")
    options, places = written.merged(given)
    if options["no_workspace"]:
        options["workspace"] = given.get("workspace")
    return options, places
