"""Finds metrics in printed lines: named numbers, dictionaries, progress bars and tables. Pure.

A wrong point is worse than a missing one. So a line counts only if it names a well-known metric or
consists of nothing but a step and named numbers, and the more prose it has, the less it is trusted.
The score that a job states is read from any report. A line that names a metric and gives no point
is remembered (``unread.py``).
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final

import msgspec

from hostd.jobs.results import names, records
from hostd.jobs.results.names import NUMBER
from hostd.jobs.results.parts import label_of_line
from hostd.jobs.results.phrases import simplified
from hostd.jobs.results.rows import Layout, Rows
from hostd.jobs.results.series import SeriesSet
from hostd.jobs.results.unread import mentions

LINE_CHARS_MAX: Final = 4_000
PROSE_WORDS_MAX: Final = 8
"""A line with a step may have so many words that name no number."""
STEPLESS_WORDS_MAX: Final = 3
HEADING_WORDS_MAX: Final = 6
HELD_MAX: Final = 50
"""So many names, each with as many whole numbers, wait for a sign that they are measured."""
_BIT_WIDTHS: Final = (4, 8, 16, 32, 64)
_WORTH_READING = re.compile(
    r"loss|step|epo|iter|epis|acc|rew|ppl|perpl|mse|auc|nll|psnr|bleu|f1|iou|wer\b|%\|"
    r"|val(?!ue|/\w)|test(?!s|/\w)|train(?!/\w)|dev\b|dice|prec|top.?1|mae|map\b"
)
_COLOURS = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\x08+")
_NO_REPORT = re.compile(
    r"Namespace\(|Arguments\(|Config\(|\b(?:error|warning|note): "
    r"|(?<!Test )(?<!Validation )(?:Error|Warning|Exception):"
    r"|HTTP/\d|^\s*\d+ \|\s.*[;{]|\s--[a-z]|^\s*(?:assert|if|return|def|#|//|\+|>>>) "
)
"""These mark settings, command lines, source code, and other tools' messages."""
_LISTED = re.compile(r"^\s+(?P<assigned>[\w.]+) = \S+$|^(?P<aligned>[\w.-]+) {2,}[\d.]+\s*$")
"""Source code and lists of packages look like this, and so do results that are padded."""
_NOISE = re.compile(
    r"(?<!\S)\S*?(?:://|\?\w+=|\.(?:ckpt|pth?|h5|keras|safetensors|bin|png|py|json|whl)\b)\S*"
    r"|(?<!\d)(?:\d{4}[-/])?\d\d[-/]\d\d(?:/\d{4})?[ T]\d\d:\d\d:\d\d(?:[.,]\d+)?"
    r"|(?<![\d.])\d+:\d\d(?::\d\d)?(?:\.\d+)?(?!\d)"
    r"|(?<![\d.])[\d.]+ ?(?:[a-z]+/s|[mun]?s/(?:it|step|epoch|batch))\b(?!:)"
    r"|\b(?:device|grad_fn|dtype)=[^,)]*|(?<!\d)\d+%\|[^|]*\|"
)
"""Addresses, files, times, rates, the details of a tensor, and the drawing of a bar."""
_MAY_HAVE_NOISE = re.compile(r"\d:\d|[/=|]|\.[a-z]")
_COUNT = r"\d{1,3}(?:,\d{3})+(?![\d.])|\d+"
_PAIR = re.compile(
    r"(?<![\w./@-])(?P<name>[A-Za-z][\w/@.-]{0,60}(?: ?\([A-Za-z%/ ]{1,12}\))?)['\"]?"
    r"(?: ?[:=] ?| |(?=\[))(?P<opening>[\[('\"#] ?|(?:tensor|Array|np\.float\d+)\(\[?)?"
    rf"(?P<number>-?\d{{1,3}}(?:,\d{{3}})+(?:\.\d+)?(?![\d.])|(?>{NUMBER}))"
    rf"(?:(?: ?/ ?| of )(?P<total>{_COUNT}))?(?P<unit>%|[mun]?s\b|[KMG]i?B\b|[kKM]\b)?"
    r"(?![\w/]|[.,-]\d)"
)
_FRACTION = re.compile(r"(?<![\w./])(\d+) ?/ ?(\d+)(?![\w./])")
_BARE_COUNTERS = re.compile(r"\[ ?(\d+), ?(\d+)\]|^\[(\d+)\]|^(\d+) \||(?<![\w.])(\d+)it \[")
_NUMBERED = re.compile(r"(?<=[a-z] )\d+:? (?=[-+]?\d+\.\d|nan)")
"""In "loss 200 0.43", the first number is not the loss."""
_FACTORS: Final = {"k": 1e3, "K": 1e3, "M": 1e6}
_BOX = re.compile(r"^[|│] ([\w/@]+) [|│] (\S+) [|│]$")
_GROUP = re.compile(r"[|│] ([\w-]{1,40})/ +[|│] +[|│]\s*")
"""In a box, ``eval/`` heads the indented rows below it."""
_QUALIFIERS = re.compile(r"(?<![\w./@-])(?:[A-Za-z]+\.? ){1,2}$")
_FILLERS = re.compile(
    r"(?i)info|debug|with|and|the|an?|at|of|is|in|on|for|to|after|done|finished|completed?|end"
    r"|m?s|sec|seconds|batches|steps|eta|root|main|wandb|rank"
)
_PROSE = re.compile(r"(?<![\w.])[A-Za-z]{2,}(?![\w.])")
_NUMBER = re.compile(NUMBER)
_TIMING = re.compile(r"(?i)time|took|elapsed|duration|latency|sec|eta|progress|version|done")
_MEAN = re.compile(rf" ?\( ?(?:(?:avg|mean)[.:=]? ?)?({NUMBER})%? ?\)| ?\(\d+/\d+\)")
"""Follows a batch's value with the mean so far, or such a mean with its counts."""
_SETTINGS = re.compile(
    r"(?i)\b(?:config(?:uration)?|cfg|args|arguments|h(?:yper)?-?param\w*|settings|options|using)\b"
)
_NO_HEADING = re.compile(r"(?i)load|sav|done|finish|complete|skip|prepar|build|creat|best|improv")
_TRAILING_SPLIT = re.compile(r"\W*(?:(?:split|phase|mode|stage|on)\W+)?[A-Za-z]+(?: set)?\W*")
_HYDRA_RUN = re.compile(r"HYDRA\S{0,8}\]\s+#(\d{1,6}) : ")
MIXED_RUNS: Final = "#all/"
"""The prefix of the series to which several runs have printed at once."""


@dataclass
class _Line:
    """What one line says."""

    values: dict[str, float] = field(default_factory=dict)
    counters: dict[str, tuple[float, float]] = field(default_factory=dict)
    """The count and the total of each named counter. A total of 0 is unknown."""
    doubtful: set[str] = field(default_factory=set)
    rest: str = ""
    """The text between the named numbers."""
    before: str | None = None
    """The part of that text that stands before the first metric."""
    split: str = ""
    means: dict[str, float] = field(default_factory=dict)
    has_figure: bool = False
    """A metric is written with decimals or in per cent."""
    unclear: list[tuple[str, str]] = field(default_factory=list)
    """Names with numbers that give no point under those names."""


class PrintedLines(msgspec.Struct):
    """Reads the lines of one log in their order."""

    rows: Rows = msgspec.field(default_factory=Rows)
    epoch: float | None = None
    """The epoch that a heading such as ``Epoch 2/10`` has announced."""
    columns: list[str] = []
    """The titles of a printed table."""
    section: str = ""
    """The split that a heading or a pass of evaluation has announced."""
    group: str = ""
    """The split that the last heading within a box has named."""
    after_train: list[str] = []
    """The plain names of the last line that began with a name such as ``train_loss``."""
    has_counted: bool = False
    """A metric has come with a step or an epoch."""
    is_run_announced: bool = False
    """The previous line has announced a run of Hydra."""
    held: dict[str, list[tuple[float, float | None]]] = {}
    """The whole numbers, with their epochs, of metrics that have no point and may be settings."""

    def read(self, into: SeriesSet, text: str) -> None:
        """Add the points of a line, or of each state of a line that was redrawn."""
        if "HYDRA" in text and (run := _HYDRA_RUN.search(text)):
            self._begin_run(run[1])
            return
        self.is_run_announced = False
        for state in text.split("\r"):
            names_score = bool(into.score) and _may_name(state, into.score)
            if len(state) > LINE_CHARS_MAX:
                if names_score:
                    self._note_unread(into, state[: 10 * LINE_CHARS_MAX])
                continue
            into.origin = into.origin.after_line(state)
            if group := _GROUP.fullmatch(state):
                self.group = names.split_of(group[1])
                self.section = ""
                continue
            if self.columns and self._read_table_row(into, state):
                continue
            if names_score or _WORTH_READING.search(state.lower()):
                self._read_state(into, _COLOURS.sub("", state), is_redrawn="\r" in text.strip())

    def _begin_run(self, number: str) -> None:
        # A parallel launcher announces all its runs before the first begins.
        self.rows = Rows(prefix=MIXED_RUNS if self.is_run_announced else f"#{number}/")
        self.epoch = None
        self.section = ""
        self.has_counted = False
        self.held = {}
        self.is_run_announced = True

    def _read_state(self, into: SeriesSet, text: str, *, is_redrawn: bool) -> None:
        before, brace, after = text.partition('{"')
        record = records.decoded(brace + after) if brace else None
        if isinstance(record, dict) and not _PAIR.search(before):
            if not records.add_record(self.rows, into, record, names.split_of(before)):
                self._note_unread(into, text)
            return
        is_bar = "%|" in text
        if names.is_evaluation(self.section):  # Results are often indented like source code.
            text = text.lstrip()
        if is_bar and "]" not in text:
            return
        if _NO_REPORT.search(text) or self._is_listed(into, text):
            self._note_unread(into, text)
            return
        plain = " ".join(text.split())
        if row := _BOX.match(plain):
            group = self.group if text[1:].startswith("  ") else ""
            plain = f"{names.with_split(group, row[1])}: {row[2]}"
        clean = simplified(_NOISE.sub(";", plain) if _MAY_HAVE_NOISE.search(plain) else plain)
        line = _parse(into, clean)
        if not line.values:
            self._note_unread(into, clean)
            self._read_heading(into, line, plain)
        else:
            self._read_values(into, line, clean, is_bar=is_bar or is_redrawn)

    def _read_values(self, into: SeriesSet, line: _Line, clean: str, *, is_bar: bool) -> None:
        counters, total = _position(line)
        if not _is_report(into, line, has_counter=bool(counters)):
            self._note_unread(into, clean)
            return
        split = self._implied_split(into, line, counters, total)
        for name, number in (*line.unclear, *mentions(line.rest)):
            into.note_unread(names.with_split(split or line.split, name), number, clean)
        if split:
            line.values = {names.with_split(split, k): v for k, v in line.values.items()}
            line.means = {names.with_split(split, k): v for k, v in line.means.items()}
            line.doubtful = {names.with_split(split, name) for name in line.doubtful}
        if not self._is_measured(into, line, has_counter=bool(counters)):
            self._note_unread(into, clean)
            return
        if counters and any(map(into.is_metric, line.values)):
            self._note_count(into)
        if self.epoch is not None:
            counters.setdefault("epoch", self.epoch)
        row = {name: value for name, value in line.values.items() if name not in line.doubtful}
        is_headed = bool(total) and (bool(split) or _is_headed(line, clean))
        trained = self.rows.training.rows
        layout = Layout(total, is_bar, is_headed, line.means)
        label = label_of_line(line.before or "", line.rest, _FILLERS)
        self.rows.add(into, row | counters, layout=layout, label=label)
        if self.rows.training.rows > trained:
            self.section = ""
        elif line.split:
            self.section = line.split if is_headed else ""

    def _is_listed(self, into: SeriesSet, text: str) -> bool:
        """Return whether a line with one name and number is rather source code or a package."""
        found = _LISTED.search(text)
        if found is None:
            return False
        name = found["assigned"] or found["aligned"]
        known = (name, names.with_split(self.section, name))
        is_known = any(self.rows.prefix + each in into.by_name for each in known)
        # A traceback may quote "loss = 0.0" from the program.
        may_be_code = bool(found["assigned"]) and not names.is_evaluation(name)
        return not into.is_score(name) and (may_be_code or not is_known)

    def _note_unread(self, into: SeriesSet, text: str) -> None:
        text = " ".join(text.split())
        for name, number in mentions(text):
            if into.is_metric(name):
                split = names.split_of(text.partition(number)[0]) or self.section
                into.note_unread(names.with_split(split, name), number, text)

    def _is_measured(self, into: SeriesSet, line: _Line, *, has_counter: bool) -> bool:
        """Tell results from settings, such as ``top_k: 5``, if a line has only whole numbers."""
        prefix = self.rows.prefix
        metrics = {name: value for name, value in line.values.items() if into.is_metric(name)}
        if not metrics:
            others = {k: v for k, v in line.values.items() if not _TIMING.search(k)}
            return any(not v.is_integer() or prefix + k in into.by_name for k, v in others.items())
        is_whole = all(value.is_integer() and value > 1 for value in metrics.values())
        may_be_setting = is_whole and not has_counter and not line.has_figure
        if may_be_setting and not any(self._is_whole_result(into, *e) for e in metrics.items()):
            for name, value in metrics.items():
                self._hold(name, value)
            return False
        for name, value in metrics.items() if self.held else ():
            earlier = self.held.pop(name, [])
            # The first values of a metric may be whole, but they are of the size of the later ones.
            for first, epoch in earlier if value > 1 and not has_counter else ():
                self.rows.add(into, {name: first} | ({} if epoch is None else {"epoch": epoch}))
        return True

    def _is_whole_result(self, into: SeriesSet, name: str, value: float) -> bool:
        """A setting is printed once, or at least keeps its value."""
        if _is_bit_width(name, value):
            return False
        if into.is_score(name) or self.rows.prefix + name in into.by_name:
            return True
        earlier = self.held.get(name)
        return earlier is not None and (earlier[-1][0] != value or names.is_evaluation(name))

    def _hold(self, name: str, value: float) -> None:
        if (name in self.held or len(self.held) < HELD_MAX) and not _is_bit_width(name, value):
            self.held[name] = [*self.held.get(name, ()), (value, self.epoch)][-HELD_MAX:]

    def _note_count(self, into: SeriesSet) -> None:
        """Drop the round numbers from before the first step, which are settings."""
        for name in () if self.has_counted else list(self.rows.counters):
            series = into.by_name[name]
            number, _, value = series.last
            is_round = float(f"{value:.2g}") == value and not into.is_score(name)
            if series.axis == "entry" and not number and is_round and name not in self.rows.passes:
                del into.by_name[name], self.rows.counters[name]
        self.has_counted = True

    def _implied_split(
        self, into: SeriesSet, line: _Line, counters: dict[str, float], total: float
    ) -> str:
        """Return the split of the plain names of a line, if what surrounds them tells it."""
        metrics = [name for name in line.values if into.is_metric(name)]
        plain = [name for name in metrics if not names.split_of(name)]
        if line.split or not plain:
            return ""
        if len(plain) < len(metrics):  # "val_loss 0.5 acc 0.8" follows "train_loss 0.4 acc 0.9".
            split = names.split_of(metrics[0])
            if split == "train":
                self.after_train = plain
            return split if split != "train" and plain == self.after_train else ""
        tail = line.rest.rpartition(";")[2]
        if names.is_evaluation(tail) and _TRAILING_SPLIT.fullmatch(tail):
            return names.split_of(tail)
        training = self.rows.training
        if not names.is_evaluation(self.section) or any(map(names.is_record, plain)):
            return ""
        if counters:
            return self.section if 0 < total < training.total else ""
        if self.rows.open_passes() and not training.rows:
            return self.section
        # Without a count, the next line of the training may look just like a result.
        known = (into.by_name.get(self.rows.prefix + name) for name in plain)
        is_usual = all(each is not None and each.axis != "step" for each in known)
        return self.section if training.rows and (self.has_counted or not is_usual) else ""

    def _read_heading(self, into: SeriesSet, line: _Line, text: str) -> None:
        is_short = len(_PROSE.findall(line.rest)) <= HEADING_WORDS_MAX
        split = names.split_of(line.rest) or line.split
        if split or line.counters:
            self.section = split if is_short and not _NO_HEADING.search(text) else ""
        if list(map(str.lower, line.counters)) == ["epoch"]:
            ((self.epoch, _),) = line.counters.values()
        titles = text.replace("|", " ").split()
        is_text = all(each[0].isalpha() and len(each) < 40 for each in titles)
        if titles and is_text and names.finest_counter(titles[:1]):
            is_unique = len(set(titles)) == len(titles)
            self.columns = titles if is_unique and any(map(into.is_metric, titles)) else []

    def _read_table_row(self, into: SeriesSet, text: str) -> bool:
        cells = _COLOURS.sub("", text).replace("|", " ").split()
        if len(cells) != len(self.columns) or any(each[0].isalpha() for each in _not_nan(cells)):
            return False
        cells[0] = cells[0].partition("/")[0]
        if not cells[0].isdecimal():
            return False
        pairs = zip(self.columns, cells, strict=True)
        self.rows.add(into, {name: float(cell) for name, cell in pairs if _NUMBER.fullmatch(cell)})
        return True


def _not_nan(cells: list[str]) -> list[str]:
    return [each for each in cells if each.lower() not in ("nan", "inf")]


def _may_name(text: str, score: str) -> bool:
    return names.key_of(score).rpartition("_")[2] in text.lower()


def _is_bit_width(name: str, value: float) -> bool:
    """``precision: 16`` is a setting, also in a log that has a metric of that name."""
    return value in _BIT_WIDTHS and name.lower() == "precision"


def _parse(into: SeriesSet, text: str) -> _Line:
    line = _Line()
    end = 0
    for pair in _PAIR.finditer(text):
        gap = text[end : pair.start()]
        end = pair.end()
        name = pair["name"]
        value = float(pair["number"].replace(",", "")) * _FACTORS.get(pair["unit"], 1)
        rank = names.counter_rank(name.partition("(")[0])
        if rank is not None:
            line.rest += gap + ";"
            line.split = names.split_of(f"{gap} {name}") or line.split
            is_count = value >= 0 and (rank == names.EPOCH or value.is_integer())
            if is_count and pair["unit"] in (None, *_FACTORS) and not gap.endswith("per "):
                total = float((pair["total"] or "0").replace(",", ""))
                line.counters.setdefault(name.partition("(")[0], (value, total))
        elif _is_no_value(pair):
            # "Test: [10/100]" counts steps, but "Accuracy: 98/100" does not.
            line.rest += gap + (";" if into.is_metric(name) else pair[0])
            line.split = names.split_of(f"{gap} {name}") or line.split
            if into.is_metric(name):
                line.unclear.append((name, "/".join(filter(None, pair.group("number", "total")))))
        else:
            name = _add_value(into, line, gap, name, value)
            may_be_decimal = "," in pair["number"] and "." not in pair["number"]
            if may_be_decimal or _NUMBERED.match(text, pair.start("number")):
                line.doubtful.add(name)
            if name in line.doubtful:
                line.unclear.append((name, pair["number"]))
            elif name != pair["name"] and names.is_evaluation(pair["name"]):
                line.unclear.append((pair["name"], pair["number"]))  # "has reached val_acc 0.9"
            if "." in pair["number"] or "%" in text[end - 1 : end + 2]:
                line.has_figure = line.has_figure or bool(names.goal_of(name))
            if mean := _MEAN.match(text, end):
                line.means[name] = float(mean[1] or value)
                end = mean.end()
    line.rest += text[end:]
    return line


def _is_no_value(pair: re.Match[str]) -> bool:
    name = pair["name"]
    is_heading = name.isalpha() and names.split_of(name) and pair["number"].isdecimal()
    is_list = (pair["opening"] or "").startswith("[")
    return bool(pair["total"] or is_list or is_heading or _FILLERS.fullmatch(name))


def _add_value(into: SeriesSet, line: _Line, gap: str, name: str, value: float) -> str:
    """Name a number together with the words before it, as in ``val loss`` or ``learning rate``."""
    found = _QUALIFIERS.search(gap[-40:])
    words = [name]
    for word in reversed(found[0].split() if found else []):
        if _FILLERS.fullmatch(word) or _is_whole_score(into, words, word):
            break
        words.insert(0, word.rstrip("."))
        gap = gap[: -len(word) - 1]
    line.rest += gap + ";"
    line.split = names.split_of(gap) or line.split
    name = names.with_split(line.split, "_".join(words))
    if len(words) > 1:  # In "val loss 0.5 acc 0.8", the first word is about both.
        line.split = names.split_of(words[0]) or line.split
    if name in line.values:
        line.doubtful.add(name)
    if line.before is None and into.is_metric(name):
        line.before = line.rest
    line.values[name] = value
    return name


def _is_whole_score(into: SeriesSet, words: list[str], before: str) -> bool:
    """Return whether some words are the stated score, to which the word before adds nothing."""
    is_score = into.is_surely_score("_".join(words))
    return is_score and not names.split_of(before) and not names.is_record(before)


def _is_headed(line: _Line, text: str) -> bool:
    """Return whether a word of evaluation stands before a count that has no name of steps."""
    if not names.is_evaluation(line.split) or not (count := _FRACTION.search(line.rest)):
        return False
    before = text[: text.rfind(count[0])]
    return names.is_evaluation(line.rest[: count.start()]) or (
        not names.goal_of(before) and names.is_evaluation(before)
    )


def _position(line: _Line) -> tuple[dict[str, float], float]:
    """Return a line's step and epoch as far as it has them, and the total of the steps."""
    found = {}
    total = 0.0
    fractions = _FRACTION.findall(line.rest)
    bare = _BARE_COUNTERS.search(line.rest)
    finest = names.finest_counter(line.counters)
    if finest is not None and names.counter_rank(finest) != names.EPOCH:
        found["batch" if names.counts_batches(finest) else "step"], total = line.counters[finest]
    elif fractions:
        found["step"], total = map(float, fractions[-1])
    elif bare:
        found["step"] = float(bare[bare.lastindex or 0])
        if bare[1]:
            found["epoch"] = float(bare[1])
    elif line.means and (batch := re.search(r"\[ ?(\d+)\]", line.rest)):
        found["step"] = float(batch[1])
    for name, (count, _) in line.counters.items():
        if names.counter_rank(name) == names.EPOCH:
            found["epoch"] = count
    return found, total


def _is_report(into: SeriesSet, line: _Line, *, has_counter: bool) -> bool:
    if any(map(into.is_score, line.values)):
        return not _SETTINGS.match(line.rest.lstrip())
    prose = sum(not _FILLERS.fullmatch(word) for word in _PROSE.findall(line.rest))
    if "epochs" in line.counters:  # This is the number of epochs among the settings.
        return False
    if not any(map(names.goal_of, line.values)):
        return bool(line.counters) and not prose
    if has_counter:
        return prose <= PROSE_WORDS_MAX
    return prose <= STEPLESS_WORDS_MAX and not _SETTINGS.search(line.rest)
