"""The stages of a Dockerfile: what each starts from, what is its own, and who needs whom.

Arguments before the first FROM are for FROM lines alone. A stage is named by ``AS name`` or by its
number from 0, and may be used by those after it: as their base, in ``COPY --from`` and in
``RUN --mount=from=``. Any other word there is the name of an image. Of stages with one name the
last counts.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from hostd.build.dockerfile import Instruction, Script
from hostd.build.expansion import ExpansionError, Word, expand
from hostd.errors import DockerfileError
from hostd.model import architectures

_BEGIN = "begin with FROM debian:bookworm-slim"
_ARCHITECTURES = {"x86_64": "amd64", "x86-64": "amd64", "aarch64": "arm64"}
_NAME = re.compile(r"[a-z][a-z0-9_.-]*")

Origin = int | str
"""Where files come from that are not in the build context: a stage's number, or an image's name."""


@dataclass(frozen=True, slots=True)
class StageText:
    """One stage as it stands in the text."""

    number: int
    name: str
    """In lower case; "" when it has none."""
    base: Origin
    instruction: Instruction
    """Its FROM."""
    body: tuple[Instruction, ...]
    arguments: Mapping[str, str]
    """Values of the arguments before the first FROM."""


@dataclass(frozen=True, slots=True)
class Stages:
    """What a stage may refer to: those that stand before it."""

    names: Mapping[str, int]
    count: int
    """Stages before this one."""

    def origin(self, reference: str) -> Origin:
        """The stage that a reference names, or the image.

        Raises:
            ValueError: it names a stage that is not built before this one.
        """
        if reference.isascii() and reference.isdigit():
            if int(reference) >= self.count:
                raise ValueError(f"invalid stage index {reference}")
            return int(reference)
        number = self.names.get(reference.lower())
        if number is None:
            return reference
        if number >= self.count:
            raise ValueError(f"stage {reference!r} does not stand before this one")
        return number


def stages_of(
    script: Script, build_args: Mapping[str, str], target: str = "", architecture: str = ""
) -> list[StageText]:
    """The stages of a Dockerfile, in order; there is at least one.

    Raises:
        DockerfileError: there is no FROM, something else stands before it, or one is malformed.
    """
    instructions = script.instructions
    starts = [at for at, each in enumerate(instructions) if each.keyword == "FROM"]
    automatic = platform_arguments(architecture)
    automatic["TARGETSTAGE"] = target or _last_name(instructions, starts)
    automatic |= {name: build_args[name] for name in automatic if name in build_args}
    arguments = _outer_arguments(instructions, starts, build_args, script.escape, automatic)
    stages: list[StageText] = []
    names: dict[str, int] = {}
    for number, start in enumerate(starts):
        end = starts[number + 1] if number + 1 < len(starts) else len(instructions)
        instruction = instructions[start]
        image, name = _base(instruction, arguments, script.escape)
        body = tuple(instructions[start + 1 : end])
        # As a base a number is an image's name: only names of stages count.
        base = names.get(image.lower(), image)
        stages.append(StageText(number, name, base, instruction, body, arguments))
        if name:
            names[name] = number
    return stages


def _last_name(instructions: Sequence[Instruction], starts: Sequence[int]) -> str:
    """What TARGETSTAGE calls the last stage."""
    words = instructions[starts[-1]].text.split() if starts else []
    return words[2].lower() if len(words) == 3 else "default"


def _outer_arguments(
    instructions: Sequence[Instruction],
    starts: Sequence[int],
    build_args: Mapping[str, str],
    escape: str,
    automatic: Mapping[str, str],
) -> Mapping[str, str]:
    arguments = dict(automatic)
    for instruction in instructions[: starts[0] if starts else None]:
        if instruction.keyword != "ARG":
            raise instruction.problem(f"{instruction.keyword} stands before FROM", hint=_BEGIN)
        found = declared_arguments(instruction, arguments, escape, build_args=build_args, outer={})
        arguments |= {name: value for name, value in found.items() if value is not None}
    if not starts:
        raise DockerfileError("Dockerfile:1:1: there is no FROM", hint=_BEGIN, line=1, column=1)
    return arguments


def target_of(stages: Sequence[StageText], target: str) -> int:
    """The number of the stage that ``--target`` names; the last one without.

    Raises:
        DockerfileError: there is no such stage.
    """
    if not target:
        return len(stages) - 1
    for stage in reversed(stages):
        if target.lower() == stage.name or target == str(stage.number):
            return stage.number
    names = [stage.name for stage in stages if stage.name]
    close = difflib.get_close_matches(target.lower(), names, n=1, cutoff=0.5)
    hint = f"did you mean {close[0]}?" if close else f"stages: {', '.join(names) or 'none named'}"
    raise stages[-1].instruction.problem(
        f'target stage "{target[:80]}" could not be found', hint=hint
    )


def platform_arguments(architecture: str = "") -> dict[str, str]:
    """BuildKit's automatic arguments. Steps run on the architecture that they build for."""
    architecture = architectures.oci_name(architecture or architectures.own())
    values = {"PLATFORM": f"linux/{architecture}", "OS": "linux", "ARCH": architecture}
    values |= {"VARIANT": "", "OSVERSION": ""}
    return {
        f"{side}{name}": value for side in ("TARGET", "BUILD") for name, value in values.items()
    }


def _base(instruction: Instruction, arguments: Mapping[str, str], escape: str) -> tuple[str, str]:
    words = [
        expanded(instruction, word, arguments, escape) for word in instruction.words(escape=escape)
    ]
    is_named = len(words) == 3 and words[1].upper() == "AS"
    if len(words) != 1 and not is_named:
        raise instruction.problem(
            "FROM requires either one or three arguments", hint="write FROM image [AS name]"
        )
    if not words[0]:
        raise instruction.problem(f"base name ({instruction.text[:80]}) should not be blank")
    name = words[2].lower() if is_named else ""
    if is_named and not _NAME.fullmatch(name):
        raise instruction.problem(
            f"invalid name for build stage: {words[2][:80]!r}",
            hint="a name begins with a letter; letters, digits, dots, hyphens and _ follow",
        )
    return words[0], name


def check_platform(stage: StageText, escape: str, architecture: str) -> None:
    """Refuse a stage whose FROM asks for another platform; only one that is built needs this.

    Names are read as containerd reads them: ``linux/x86_64``, ``amd64`` and ``linux/amd64/v2`` are
    all the same.
    """
    if stage.instruction.flag("platform") is None:
        return
    wanted = flag_value(stage.instruction, "platform", stage.arguments, escape)
    own = platform_arguments(architecture)
    parts = [_ARCHITECTURES.get(part, part) for part in wanted.lower().split("/")]
    if parts[:2] != ["linux", own["TARGETARCH"]] and parts not in (["linux"], [own["TARGETARCH"]]):
        raise stage.instruction.problem(
            f"platform is {wanted}, but the hosts that can take this work have"
            f" {own['TARGETPLATFORM']} only"
        )


def expanded(
    instruction: Instruction, word: Word, variables: Mapping[str, str], escape: str
) -> str:
    """A word of an instruction without quotes and variables.

    Raises:
        DockerfileError: at the character that cannot be understood.
    """
    try:
        return expand(word.text, variables, escape=escape)
    except ExpansionError as error:
        raise instruction.problem(error.text, offset=word.offset + error.offset) from error


def flag_value(
    instruction: Instruction, name: str, variables: Mapping[str, str], escape: str
) -> str:
    """The expanded value of a flag that is there; "" when it has none."""
    flag = next(flag for flag in instruction.flags if flag.name == name)
    return expanded(instruction, Word(flag.value or "", flag.offset), variables, escape)


def declared_arguments(
    instruction: Instruction,
    variables: Mapping[str, str],
    escape: str,
    *,
    build_args: Mapping[str, str],
    outer: Mapping[str, str],
) -> dict[str, str | None]:
    """The names that an ARG declares, with their values; a default sees the names before it.

    Args:
        outer: values for names without a default.
    """
    found: dict[str, str | None] = {}
    known = dict(variables)
    for word in instruction.words(escape=escape):
        written = word.text.partition("=")[0]
        if written in build_args:  # Its default is not even read: ``${A:?}`` may stand there.
            name, value = written, build_args.get(written)
        else:
            name, equals, default = expanded(instruction, word, known, escape).partition("=")
            value = build_args.get(name, default if equals else outer.get(name))
        if not name:
            raise instruction.problem("ARG needs a name before =", offset=word.offset)
        if value is not None:
            found[name] = known[name] = value
        found.setdefault(name, None)
    return found
