"""Lays out the columns of the commands that list things. Pure."""

from __future__ import annotations

import re

from hostd.shared.terminal_text import plain
from hostd.slurm import CommandError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from hostd.slurm.arguments import Options
    from hostd.slurm.client import Record

    Fields = Sequence[tuple[str, str, str, Callable[[Record], object]]]
    """Letter for ``--format``, name for ``--Format``, heading, and the value of a row."""

LONG_WIDTH = 20
"""Of a field of ``--Format`` that names none."""


class Format:
    """``%.18i %j`` or ``jobid:.18,name``, of squeue and sinfo. The width ``#`` fits all rows."""

    def __init__(self, fields: Fields, options: Options, default: str) -> None:
        specs: list[tuple[str, str, str, str]] = []
        if "Format" in options:
            self._prefix = ""
            for each in options["Format"].split(","):
                name, has_width, rest = each.partition(":")
                dot, width, suffix = re.findall(r"(\.?)([0-9]{0,4})(.*)", rest)[0]
                specs.append((dot, width if has_width else str(LONG_WIDTH), name.lower(), suffix))
        else:
            text = options.get("format", default)
            self._prefix = text.partition("%")[0]
            specs = re.findall(r"%(\.?)(#|[0-9]{0,4})(.?)([^%]*)", text)
        known = {each[1] if "Format" in options else each[0]: each for each in fields}
        for _, _, key, _ in specs:
            if not key or key not in known:
                option = f"--Format {key}" if "Format" in options else f"--format %{key}"
                raise CommandError(f"{option} is not supported by hostd")
        self._columns = [(dot, width, known[key], suffix) for dot, width, key, suffix in specs]
        self.names = [field[1] for _, _, field, _ in self._columns]

    def lines(self, rows: Sequence[Record], *, has_heading: bool) -> list[str]:
        """One for each row."""
        lines = [self._prefix] * (len(rows) + 1)
        for dot, width, (_, name, heading, value), suffix in self._columns:
            cells = [heading, *(plain(value(row)) for row in rows)]
            size = max(map(len, cells)) if width == "#" else int(width or 0)
            for at, cell in enumerate(cells):
                cut = cell if at and name.startswith("time") else cell[: size or None]
                lines[at] += (cut.rjust(size) if dot else cut.ljust(size)) + suffix
        return lines if has_heading else lines[1:]


def accounting_lines(
    widths: Mapping[str, int], wanted: list[str], rows: Sequence[Record], options: Options
) -> list[str]:
    """The table of sacct, sacctmgr and sshare; ``wanted`` has ``NAME`` or ``NAME%WIDTH``.

    Args:
        widths: by heading; a negative one is flush left. A beginning names the first that has it.
        rows: values by heading; those that are absent are empty.
    """
    columns = []
    for each in wanted:
        typed, _, width = each.strip().lower().partition("%")
        names = [name for name in widths if name.lower() == typed]
        names += [name for name in widths if name.lower().startswith(typed)]
        if not (names and typed and re.fullmatch(r"(-?[0-9]{1,4})?", width)):
            hint = f"hostd has {', '.join(widths)}"
            raise CommandError(f'Invalid field requested: "{each}"', hint=hint)
        columns.append((names[0], int(width or 0) or widths[names[0]]))
    table = [[plain(row.get(name, "")) for name, _ in columns] for row in rows]
    has_heading = "noheader" not in options
    if "parsable" in options or "parsable2" in options:
        between = options.get("delimiter", "|")
        table[:0] = [[name for name, _ in columns]] * has_heading
        return [between.join(row) + ("" if "parsable2" in options else between) for row in table]
    if has_heading:
        table[:0] = [[name[: abs(n)] for name, n in columns], ["-" * abs(n) for _, n in columns]]
    return ["".join(_cell(row[at], n) for at, (_, n) in enumerate(columns)) for row in table]


def _cell(text: str, width: int) -> str:
    text = text if len(text) <= abs(width) else text[: abs(width) - 1] + "+"
    return (text.rjust(width) if width > 0 else text.ljust(-width)) + " "


def show(lines: list[str]) -> None:
    """Print them, if there are any."""
    if lines:
        print("\n".join(lines))
