"""The options of ``Job.submit``: its keywords, over those in the script's ``#HOSTD`` lines."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, Any, NoReturn

from hostd.errors import InvalidError
from hostd.sdk.job_script import directives

if TYPE_CHECKING:
    from hostd.sdk.job_script import Script, Warn

_TEXTS = ("name", "image", "memory", "gpus", "time", "grace", "array", "dependency", "signal")
_LISTS = ("pip", "requirements", "host", "label", "env", "secret", "volume", "host-dir", "notify")
_FLAGS = ("hold", "gitignore", "no-files", "wait", "spread", "rdma")


class _Parser(argparse.ArgumentParser):
    """Of the options of ``hostctl submit``; the SDK does without click."""

    def __init__(self) -> None:
        super().__init__(add_help=False, allow_abbrev=False)
        for name in _TEXTS:
            self.add_argument(f"--{name}")
        for name in _LISTS:
            self.add_argument(f"--{name}", action="append", default=[])
        for name in _FLAGS:
            self.add_argument(f"--{name}", action="store_true")
        for name in ("--cloud", "--gpu-memory", "--ends-with", "--network"):
            self.add_argument(name)
        self.add_argument("--nodes", type=int)
        self.add_argument("--cpu", type=float)
        self.add_argument("--retries", type=int)
        self.add_argument("--priority", type=int)
        self.add_argument("--class", dest="work_class")
        self.add_argument("-e", "--environment")

    def error(self, message: str) -> NoReturn:
        raise InvalidError(message)


def options_of(
    given: dict[str, Any], script: Script | None, warn: Warn
) -> tuple[dict[str, Any], dict[str, str]]:
    """All options, and the script's line for those that are from one. None gives nothing.

    Raises:
        InvalidError: a line is malformed.
    """
    parser = _Parser()
    written, places = parser.parse_args([]), {}
    for where, words in directives(script, warn) if script else ():
        before = dict(vars(written))
        try:
            parser.parse_args(words, written)
        except InvalidError as error:
            raise InvalidError(f"{where}: {error.text}") from None
        places.update({key: where for key, value in vars(written).items() if value != before[key]})
    options = vars(written)
    for key, value in given.items():
        if value is not None and value != []:
            options[key] = [*options.get(key, ()), *value] if isinstance(value, list) else value
            places.pop(key, None)
    return options, places
