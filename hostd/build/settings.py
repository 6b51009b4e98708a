"""Instructions that change what containers start with: ENV, CMD, LABEL and others."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from hostd.build.dockerfile import Instruction, parse
from hostd.build.expansion import Word
from hostd.build.outline import expanded
from hostd.build.steps import DEFAULT_PATH, DirectoryWork, Planner
from hostd.errors import DockerfileError
from hostd.model import Healthcheck

_PORT = re.compile(r"(?:[\[\]\da-f.:-]*:)?(\d{1,5}(-\d{1,5})?(/(tcp|udp|sctp))?)", re.IGNORECASE)
"""A host's address and port may stand before it, and mean nothing."""
_SIGNAL = re.compile(r"(SIG)?[A-Z][A-Z0-9+-]{1,12}|\d{1,2}", re.IGNORECASE)
_DURATION = re.compile(r"(\d+(?:\.\d*)?|\.\d+)(ns|us|µs|ms|s|m|h)")
_UNITS_NS = {"ns": 1, "us": 10**3, "µs": 10**3, "ms": 10**6, "s": 10**9, "m": 60 * 10**9}
_UNITS_NS["h"] = 3_600 * 10**9
_NEVER_TRIGGERS = ("ONBUILD", "FROM", "MAINTAINER")

Handler = Callable[[Instruction], None]


@dataclass(frozen=True, slots=True)
class ArgumentScope:
    """The ARGs at the end of a stage, with which each stage that is based on it begins."""

    values: Mapping[str, str] = field(default_factory=dict)
    """In the next stage, none of them hides an ENV of the same name."""
    declared: frozenset[str] = frozenset()
    """The names that the stage itself knows, also those without a value."""


class Settings:
    """The configuration of one stage, as its instructions change it."""

    def __init__(self, planner: Planner, escape: str, inherited: ArgumentScope) -> None:
        self._planner = planner
        self._escape = escape
        self._arguments = dict(inherited.values)
        """ARG values in force."""
        self._overriding: dict[str, str] = {}
        """Those that were declared after an ENV of the same name, and hide it until the next."""

    @property
    def _setting_handlers(self) -> Mapping[str, Handler]:
        return {
            "ENV": self._env,
            "WORKDIR": self._workdir,
            "USER": self._user,
            "ENTRYPOINT": self._entrypoint,
            "CMD": self._cmd,
            "LABEL": self._label,
            "EXPOSE": self._expose,
            "SHELL": self._shell,
            "STOPSIGNAL": self._stopsignal,
            "VOLUME": self._volume,
            "HEALTHCHECK": self._healthcheck,
            "ONBUILD": self._onbuild,
            "MAINTAINER": self._maintainer,
        }

    def _add(self, instruction: Instruction, **more: object) -> None:
        text = str(instruction).split("\n", 1)[0]
        more.setdefault("position", instruction.line.position(0))
        self._planner.add(text, **more)  # type: ignore[arg-type]  # keywords of add

    @property
    def _variables(self) -> dict[str, str]:
        """An image without PATH has the usual one, so that ``ENV PATH=/x:$PATH`` keeps it."""
        return {
            "PATH": DEFAULT_PATH,
            **self._arguments,
            **self._planner.config.env,
            **self._overriding,
        }

    def _text(self, instruction: Instruction) -> str:
        word = Word(instruction.text, instruction.offset)
        return expanded(instruction, word, self._variables, self._escape)

    def _words(self, instruction: Instruction) -> list[str]:
        variables = self._variables
        return [
            expanded(instruction, word, variables, self._escape)
            for word in instruction.words(escape=self._escape)
        ]

    def _pairs(self, instruction: Instruction) -> dict[str, str]:
        """``name=value …``, or the old form ``name value`` with one name for the whole line."""
        words = instruction.words(escape=self._escape)
        if "=" not in words[0].text:
            return self._old_pair(instruction, words)
        pairs: dict[str, str] = {}
        variables = self._variables
        for word in words:
            name, equals, value = word.text.partition("=")
            if not equals:
                raise instruction.problem(f"{word.text[:40]!r} has no =", offset=word.offset)
            key = expanded(instruction, Word(name, word.offset), variables, self._escape)
            if not key:
                raise instruction.problem("there is no name before =", offset=word.offset)
            behind = Word(value, word.offset + len(name) + 1)
            pairs[key] = expanded(instruction, behind, variables, self._escape)
        return pairs

    def _old_pair(self, instruction: Instruction, words: Sequence[Word]) -> dict[str, str]:
        name = words[0]
        value = instruction.text[len(name.text) :]
        if not value:
            raise instruction.problem(
                f"{instruction.keyword} {name.text} has no value", hint=f"write {name.text}=value"
            )
        stripped = value.lstrip(" \t")
        behind = Word(stripped, len(instruction.line.text) - len(stripped))
        key = expanded(instruction, name, self._variables, self._escape)
        if not key:
            raise instruction.problem("there is no name before the value", offset=name.offset)
        return {key: expanded(instruction, behind, self._variables, self._escape)}

    def _env(self, instruction: Instruction) -> None:
        pairs = self._pairs(instruction)
        self._planner.set_env(pairs)
        self._overriding = {k: v for k, v in self._overriding.items() if k not in pairs}
        self._add(instruction)

    def _label(self, instruction: Instruction) -> None:
        self._planner.set_labels(self._pairs(instruction))
        self._add(instruction)

    def _workdir(self, instruction: Instruction) -> None:
        path = self._text(instruction)
        if not path:
            raise instruction.problem("WORKDIR is empty after expansion")
        self._add(instruction, work=self._planner.set_workdir(path))

    def _user(self, instruction: Instruction) -> None:
        self._planner.set_user(self._text(instruction))
        self._add(instruction)

    def _exec_form(self, instruction: Instruction) -> tuple[str, ...]:
        if instruction.args is not None:
            return instruction.args
        return self._planner.shell_args(instruction.text)

    def _entrypoint(self, instruction: Instruction) -> None:
        self._planner.set_entrypoint(self._exec_form(instruction))
        self._add(instruction)

    def _cmd(self, instruction: Instruction) -> None:
        self._planner.set_cmd(self._exec_form(instruction))
        self._add(instruction)

    def _expose(self, instruction: Instruction) -> None:
        ports = []
        for port in " ".join(self._words(instruction)).split():
            found = _PORT.fullmatch(port)
            if found is None:
                raise instruction.problem(f"port is {port!r}, expected number[-number][/protocol]")
            ports.append(found[1])
        self._planner.set_exposed(ports)
        self._add(instruction)

    def _shell(self, instruction: Instruction) -> None:
        assert instruction.args is not None, "the parser asks for the JSON form"
        self._planner.set_shell(instruction.args)
        self._add(instruction)

    def _stopsignal(self, instruction: Instruction) -> None:
        signal = self._text(instruction)
        if not _SIGNAL.fullmatch(signal):
            raise instruction.problem(f"signal is {signal[:40]!r}, expected a name or a number")
        self._planner.set_stop_signal(signal)
        self._add(instruction)

    def _volume(self, instruction: Instruction) -> None:
        paths = [self._planner.absolute(path) for path in self._words(instruction) if path]
        if not paths:
            raise instruction.problem("VOLUME specified can not be an empty string")
        self._planner.set_volumes(paths)
        for path in paths:
            # Docker would mount something there; here the directory must be in the image.
            work = DirectoryWork(path=path) if path != "/" else None
            self._add(instruction, work=work)

    def _healthcheck(self, instruction: Instruction) -> None:
        first = instruction.text.split(None, 1)[0].upper()
        rest = instruction.text[len(first) :].lstrip(" \t")
        if first == "NONE" and not rest:
            self._planner.set_healthcheck(Healthcheck(test=("NONE",)))
        elif first == "CMD" and rest:
            args = parse(f"CMD {rest}").instructions[0].args
            test = ("CMD-SHELL", rest) if args is None else ("CMD", *args)
            retries = _plain_flag(instruction, "retries") or "0"
            if not retries.isascii() or not retries.isdigit() or len(retries) > 6:
                raise instruction.problem(f"--retries is {retries[:40]!r}, expected a number")
            self._planner.set_healthcheck(
                Healthcheck(
                    test=test,
                    interval_ns=_duration_ns(instruction, "interval"),
                    timeout_ns=_duration_ns(instruction, "timeout"),
                    start_period_ns=_duration_ns(instruction, "start-period"),
                    start_interval_ns=_duration_ns(instruction, "start-interval"),
                    retries=int(retries),
                )
            )
        else:
            raise instruction.problem(
                f"unknown type {first[:40]!r} in HEALTHCHECK (try CMD)", offset=instruction.offset
            )
        self._add(instruction)

    def _onbuild(self, instruction: Instruction) -> None:
        try:
            triggers = parse(str(instruction).removeprefix("ONBUILD ")).instructions
        except DockerfileError as error:
            text = error.text.split(": ", 1)[-1]
            raise instruction.problem(text, offset=instruction.offset, hint=error.hint) from error
        if not triggers:  # a comment
            raise instruction.problem("ONBUILD requires at least one argument")
        trigger = triggers[0]
        if trigger.keyword in _NEVER_TRIGGERS:
            raise instruction.problem(f"{trigger.keyword} isn't allowed as an ONBUILD trigger")
        self._planner.add_trigger(str(trigger))
        self._add(instruction)

    def _maintainer(self, instruction: Instruction) -> None:
        self._add(instruction, warning="MAINTAINER has no effect: use LABEL")


def _plain_flag(instruction: Instruction, name: str) -> str:
    """The value of a flag that has no variables, without quotes; "" when it is not given."""
    return (instruction.flag(name) or "").strip("\"'")


def _duration_ns(instruction: Instruction, name: str) -> int:
    """A duration as Go writes it: ``1m30s``; 0 when the flag is not given."""
    text = _plain_flag(instruction, name)
    if text in ("", "0"):
        return 0
    found = _DURATION.findall(text)
    if not found or "".join(number + unit for number, unit in found) != text or len(text) > 40:
        raise instruction.problem(f"--{name} is {text[:40]!r}, expected a duration such as 30s")
    return int(sum(float(number) * _UNITS_NS[unit] for number, unit in found))
