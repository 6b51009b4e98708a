"""Reads a command line as ``getopt_long`` does.

A table has a line for each option: ``job-name J NAME | help``. The value's name is absent for a
switch, and in brackets where the value is optional; ``-`` stands for no letter.
"""

from __future__ import annotations

from hostd.slurm import VERSION, CommandError

USAGE_STATUS = 255
IGNORED, REFUSED = "is ignored: ", "is refused: "
"""A help text that begins with one of these goes on with the reason."""
_COMMON = "help - | show this\nusage - | show this\nversion V | print the version"


class Table:
    """The options of one command."""

    def __init__(self, command: str, usage: str, text: str, *, status: int = 1) -> None:
        """``status``: its exit status after a wrong option."""
        self.command, self._usage, self._status = command, usage, status
        self._rows = [line.partition(" | ") for line in f"{text.strip()}\n{_COMMON}".split("\n")]
        fields = [(*spec.split(), "")[:3] for spec, _, _ in self._rows]
        self._values = {name: value for name, _, value in fields}
        self._texts = {spec.partition(" ")[0]: text for spec, _, text in self._rows}
        self._letters = {letter: name for name, letter, _ in fields if letter != "-"}

    def read(
        self, words: list[str], *, stops: bool = False
    ) -> tuple[list[tuple[str, str]], list[str]]:
        """The options in their order, by their long names, and the other words.

        Args:
            stops: the first word that is no option ends them.
        """
        found: list[tuple[str, str]] = []
        others: list[str] = []
        left = list(reversed(words))
        while left:
            word = left.pop()
            if word == "--":
                break
            if word.startswith("--"):
                found.append(self._long(word, left))
            elif word.startswith("-") and word != "-":
                found += self._short(word, left)
            else:
                others.append(word)
                if stops:
                    break
        for name, _ in found:
            if self._texts[name].startswith(REFUSED):
                raise CommandError(f"--{name} {self._texts[name]}", status=self._status)
        return found, others + left[::-1]

    def warnings(self, options: Options) -> list[str]:
        """Return a sentence for each option that is ignored, unless it asks for nothing."""
        asked = (name for name, value in options.items() if value not in ("none", "no", "off"))
        return [f"--{e} {self._texts[e]}" for e in asked if self._texts[e].startswith(IGNORED)]

    def parse(self, words: list[str], *, stops: bool = False) -> tuple[Options, list[str]]:
        """``read`` for a command line: it also answers ``--help`` and ``--version``."""
        found, others = self.read(words, stops=stops)
        options = Options(found)
        if "version" in options:
            print(f"slurm {VERSION}")
            raise SystemExit(0)
        if "help" in options or "usage" in options:
            print(self._help())
            raise SystemExit(0)
        return options, others

    def parse_options(self, words: list[str]) -> Options:
        """``parse`` for a command that takes nothing but options."""
        options, others = self.parse(words)
        if others:
            raise CommandError(f"Unrecognized option: {others[0]}")
        return options

    def _long(self, word: str, left: list[str]) -> tuple[str, str]:
        typed, has_value, value = word[2:].partition("=")
        names = [typed] if typed in self._values else []
        names = names or [name for name in self._values if name.startswith(typed)]
        if len(names) != 1:
            raise self._refusal(f"--{typed}", names)
        kind = self._values[names[0]]
        if has_value and not kind:
            raise self._error(f"option '--{names[0]}' doesn't allow an argument")
        if kind and not has_value and not kind.startswith("["):
            value = self._next(f"--{names[0]}", left)
        return names[0], value

    def _short(self, word: str, left: list[str]) -> list[tuple[str, str]]:
        found: list[tuple[str, str]] = []
        for at, letter in enumerate(word[1:], 2):
            if (name := self._letters.get(letter)) is None:
                raise self._refusal(f"-{letter}", [])
            if kind := self._values[name]:
                is_there = word[at:] or kind.startswith("[")
                return [*found, (name, word[at:] if is_there else self._next(f"-{letter}", left))]
            found.append((name, ""))
        return found

    def _next(self, option: str, left: list[str]) -> str:
        if not left:
            raise self._error(f"option '{option}' requires an argument")
        return left.pop()

    def _refusal(self, option: str, names: list[str]) -> CommandError:
        if names:
            return self._error(f"option '{option}' is ambiguous: --{', --'.join(names)}")
        return self._error(f"option '{option}' is not supported by hostd")

    def _error(self, text: str) -> CommandError:
        hint = f"{self.command} --help lists the options"
        return CommandError(text, hint=hint, status=self._status)

    def _help(self) -> str:
        lines = [f"Usage: {self.command} {self._usage}", ""]
        for spec, _, text in self._rows:
            name, letter, value = (*spec.split(), "")[:3]
            value = f"[={value[1:]}" if value.startswith("[") else value and f"={value}"
            option = f"{'   ' if letter == '-' else f'-{letter},'} --{name}{value}"
            lines.append(f"  {option:<36} {text}")
        return "\n".join(
            [*lines, "", "This is hostd's command: see docs/use/coming-from-slurm.md."]
        )


class Options(dict[str, str]):
    """The last value of each option; that of a switch is empty."""

    def __init__(self, pairs: list[tuple[str, str]]) -> None:
        super().__init__(pairs)
        self.pairs = pairs

    def listed(self, *names: str) -> list[str]:
        """All values of options that take lists with commas."""
        texts = (text for name, text in self.pairs if name in names)
        return [each for text in texts for each in text.split(",") if each]

    def number(self, name: str, least: int = 1) -> int:
        """A whole number; 0 when the option is absent."""
        text = self.get(name)
        if text is None:
            return 0
        digits = text.removeprefix("-")
        if not (digits.isascii() and digits.isdigit()) or len(digits) > 9 or int(text) < least:
            raise CommandError(f'Invalid numeric value "{text}" for --{name}.', status=USAGE_STATUS)
        return int(text)
