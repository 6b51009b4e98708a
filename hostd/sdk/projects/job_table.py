"""The defaults that a project gives its jobs in ``[tool.hostd-job]`` of its pyproject.toml.

The file may come from a stranger's repository. So it can shape the image and ask for resources,
but it cannot reach anything of the user's: secrets, mounts, variables, or files outside itself.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from hostd.errors import InvalidError
from hostd.sdk.projects.options import KEYS
from hostd.sdk.submission.job_options import OPTIONS, Option
from hostd.sdk.transfer.walk import lies_in

OF_IMAGES = (*KEYS, "image")
ALLOWED = (
    *OF_IMAGES,
    *("cpu", "memory", "gpus", "gpu-memory", "nodes", "spread", "ends-with", "time", "grace"),
    *("signal", "retries", "resumable", "resume-args", "warm", "score", "gitignore", "env"),
)
"""An option that is added to jobs is refused here until somebody lists it."""


class Defaults(NamedTuple):
    """Options with the table's values below those that were given."""

    options: dict[str, Any]
    places: dict[str, str]
    """The table's place, for each option that only the table has."""
    notes: list[str]


def with_defaults(given: Mapping[str, Any], flags: tuple[str, ...] = ALLOWED) -> Defaults:
    """Add these options of the nearest table. A given value replaces, and a given list extends.

    Raises:
        InvalidError: the table is malformed, or has an option that a project may not set.
    """
    options, places, used = dict(given), {}, []
    directory, table = _nearest()
    if table is None:
        return Defaults(options, {}, [])
    where = f"{os.path.relpath(os.path.join(directory, 'pyproject.toml'))}, [tool.hostd-job]"
    try:
        if not isinstance(table, dict):
            raise InvalidError("it is not a table")
        pairs = [(_option(key), value) for key, value in {"project": True, **table}.items()]
        typed = [(option, _typed(option, value, directory)) for option, value in pairs]
    except InvalidError as error:
        raise InvalidError(f"{where}: {error.text}", hint=error.hint) from None
    if "HOSTD_JOB_ID" in os.environ and "HOSTD_IMAGE_ID" in os.environ:
        # A job may not build a project, and its own image has this one already.
        typed = [each for each in typed if each[0].flag not in OF_IMAGES]
        typed.append((_option("image"), os.environ["HOSTD_IMAGE_ID"]))
    for option, value in typed:
        own = options.get(option.key)
        if option.flag not in flags or not option.is_given(value):
            continue
        if not option.is_given(own):
            options[option.key], places[option.key] = value, where
        elif option.kind is list:
            options[option.key] = [*value, *(own or ())]
        else:
            continue
        is_short = option.kind not in (list, bool)
        used.append(
            f"--{option.flag} {value}".removesuffix(".0") if is_short else f"--{option.flag}"
        )
    if options.get("project"):
        options["project"] = directory
    return Defaults(options, places, [f"{where} adds {' '.join(used)}"] if used else [])


def _nearest() -> tuple[str, object]:
    directory = here = os.path.realpath(os.getcwd())
    while not _may_have_table(directory):
        if directory == (directory := os.path.dirname(directory)):
            return "", None  # Most submissions end here, without importing a parser.
    from hostd.sdk.projects.finding import upwards
    from hostd.sdk.projects.packages import Package

    for directory in filter(_may_have_table, upwards(here)):
        tools = Package(directory).table("tool")
        for name in tools:
            if name != "hostd-job" and name.replace("_", "-") in ("hostd-job", "hostd-jobs"):
                raise InvalidError(
                    f"pyproject.toml has [tool.{name}]", hint="write [tool.hostd-job]"
                )
        if "hostd-job" in tools:
            return directory, tools["hostd-job"]
    return "", None


def _may_have_table(directory: str) -> bool:
    try:
        with open(os.path.join(directory, "pyproject.toml"), "rb") as file:
            return b"hostd-job" in file.read().replace(b"\0", b"").replace(b"_", b"-")
    except OSError:
        return False


def _option(key: str) -> Option:
    import difflib

    flag = key.replace("_", "-")
    options = {each.flag: each for each in OPTIONS}
    if flag in ALLOWED:
        return options[flag]
    near = difflib.get_close_matches(flag, options, 1)
    if near and near[0] not in ALLOWED:
        raise InvalidError(
            f"a project's file may not set {key:.80}",
            hint=f"remove it, and give --{near[0]} yourself; --no-project passes over the table",
        )
    hint = f"did you mean {near[0]}?" if near else f"it may have {', '.join(ALLOWED)}"
    raise InvalidError(f"{key!r:.80} is not an option", hint=hint)


def _typed(option: Option, value: object, directory: str) -> Any:
    """Return a value as it would be typed in the current directory."""
    flag = option.flag
    if option.kind is list:
        if flag == "env" and isinstance(value, dict):
            value = [f"{name}={_text(f'env.{name}', each)}" for name, each in value.items()]
        texts = [_text(flag, each) for each in (value if isinstance(value, list) else [value])]
        if flag == "env" and (bare := [each for each in texts if "=" not in each]):
            raise InvalidError(
                f"env {bare[0]:.80} has no value, and a project's file may not read your variables",
                hint=f"remove it, and give --env {bare[0]:.80} yourself",
            )
        return [_own_file(flag, e, directory) for e in texts] if flag == "requirements" else texts
    if option.kind is str:
        text = _text(flag, value)
        is_file = flag == "image" and any(map(os.path.isfile, (text, f"{directory}/{text}")))
        return _own_file(flag, text, directory) if is_file else text
    if option.kind is not bool and isinstance(value, str):
        with suppress(ValueError):
            value = option.kind(value)
    if type(value) is not option.kind and (option.kind, type(value)) != (float, int):
        expected = {bool: "true or false", int: "a whole number"}.get(option.kind, "a number")
        raise InvalidError(f"{flag} is {value!r:.80}, expected {expected}")
    return option.kind(value)


def _text(flag: str, value: object) -> str:
    if type(value) not in (str, int):  # TOML reads python = 3.10 as the number 3.1.
        raise InvalidError(f"{flag} is {value!r:.80}, expected a text in quotes")
    return str(value)


def _own_file(flag: str, name: str, directory: str) -> str:
    from hostd.sdk.projects.lists import list_files

    path = os.path.join(directory, name)
    for each in list_files(path):
        if not lies_in(os.path.realpath(each), directory):
            raise InvalidError(f"{flag} leads to {each}, which is not a file of the project")
    return os.path.relpath(path)
