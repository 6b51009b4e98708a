"""Finds counts such as ``step 57/1000`` in a printed line, and totals among its settings. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, Literal, NamedTuple

Kind = Literal["repeat", "epoch", "step", "unnamed", "aside"]
"""A ``repeat`` counts whole trainings, as folds do. An ``aside`` counts evaluation or loading."""

_UNITS: Final[dict[str, tuple[str, Kind]]] = {
    **dict.fromkeys(("epoch", "ep"), ("epoch", "epoch")),
    **dict.fromkeys(("step", "timestep"), ("step", "step")),
    **dict.fromkeys(("iteration", "iter", "itr", "it"), ("iteration", "step")),
    **{each: (each, "step") for each in ("update", "episode", "round", "generation")},
    **dict.fromkeys(("batch", "batche"), ("batch", "unnamed")),
    **{each: (each, "repeat") for each in ("fold", "trial", "stage", "phase", "run", "seed")},
}
_UNIT = "|".join(_UNITS)
_WHOLE = r"(?:\d{1,3}(?:[,_]\d{3}){1,3}(?!\d)|\d{1,12})"
_AMOUNT = rf"{_WHOLE}(?:\.\d{{1,20}})?[kmg]?"
_END = r"(?![\w/%]|[.:-]\d)"
_NAMED = re.compile(
    rf"(?<![\w/.-])(?:(?:global|train|training|trainer|current|num)[_/]?)?(?P<unit>{_UNIT})s?"
    rf"(?:\((?:train|val|test)\))?['\"]?[ :=#]{{0,3}}[\[('\"]? ?(?P<count>{_AMOUNT})"
    rf"(?:(?: ?/ ?| of | out of )(?P<total>{_AMOUNT}))?{_END}"
)
_FRACTION = re.compile(
    rf"(?<![\w./-])(?P<count>{_WHOLE})(?: ?/ ?| of )(?P<total>{_WHOLE}){_END}(?! \d\d:\d\d)"
    rf"(?: (?P<unit>{_UNIT})s?\b(?![:=]| \d))?"
)
_BAR = re.compile(
    rf"(?<!\d)\d{{1,3}}% ?(?:\|[^|]*\||[━─╸╺]+) ?(?P<count>{_AMOUNT})/(?P<total>{_AMOUNT})"
    r"|(?<![\w.])(?P<alone>\d{1,12})it \["
)
_BAR_UNIT = re.compile(rf"[\d?] ?(?:({_UNIT})s?/s|s/ ?({_UNIT}))\b")
_TITLE_UNIT = re.compile(rf"\b({_UNIT})s?(?: progress| loop)?[: ]*$")
_UNNAMED_EPOCH = re.compile(
    r"(?<![\w\]])\[ ?(\d{1,6})(?:/(\d{1,6}))?\] ?(?=\[ ?\d+/ ?\d+\])"
    r"|\btrain: (\d{1,6}) (?=\[ ?\d+/)"
    r"|^(\d{1,6})/(\d{1,6}) (?=[\d.]+g )"
    r"|^\[(\d{1,6}), \d+\] "
    r"|(?:\be|(?<![a-z/-])epoch_)(\d{1,6})(?:/(\d{1,6}))?\W{1,3}(?=;;;)"
)
"""These are ``[3/25][5/78]``, ``Train: 3 [5/78]``, ``3/25 4.1G``, ``[3, 200]``, ``E3 step 5``."""
_ASIDE = re.compile(
    r"(?<![a-z])(?:val|valid\w*|eval\w*|test\w*|sanity|predict\w*|\w*loading|download\w*|fetching"
    r"|map|filter|tokeniz\w+|saving|writing|scanning|caching|sampling|generating|extracting"
    r"|warm\w*|finding|\w*processing|building|compiling)(?![a-z_/])"
)
_REFERS_BACK = re.compile(r"\b(?:best|from|every|per|since|until|last|warm\w*)\b[^,|;]*$")
_NO_COUNT = re.compile(
    r"(?:acc\w*|correct|rank|gpus?|member|mem\w*|patience|counter|attempt|retry|worker|node|score"
    r"|process)\W*$|% ?\($"
)
_METRIC = re.compile(r"(?:loss|acc|reward|ppl|err|mse|nll|auc|elbo|cost)[^,|]{0,16}?(?:\d\.\d|nan)")
_DRAWING = re.compile(r"━|\[[=>.]{8}")
_SETTING = re.compile(
    r"(?:(?<![\w-])(?:--)?(?:max|num|n|total|number of|scheduled)[_ -]"
    r"(?:(?:train|training|optimization)[_ -])?|--(?:train[_-])?|(?<![\w-])(?<![a-z] )(?=epochs))"
    rf"(?P<unit>{_UNIT})s?['\"]?(?: \.{{3,}})?[ :=]{{1,3}}(?P<total>{_WHOLE})(?![\w/]|\.\d)"
    rf"|\btraining for (?P<number>{_WHOLE}) (?P<noun>{_UNIT})s\b"
)
_NO_TOTALS: Final = ("--seed", "--fold ", "--run ", "--stage", "num_updates", "num_timesteps")
_ESCAPES = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\x08+")
_FACTORS: Final = {"k": 1e3, "m": 1e6, "g": 1e9}


class Count(NamedTuple):
    """One counter's value in one line."""

    kind: Kind
    unit: str
    value: float
    total: float
    """It is 0 if the line has none."""
    is_exact: bool = False
    """The value says how many are done, as in a bar. Others may name the one that begins."""


def plain(text: str) -> str:
    """Return a line as the other functions take it: in lower case, without colours and padding."""
    words = _ESCAPES.sub("", text).lower().split()
    if len(words) == 5 and words[::2] == ["|"] * 3:  # A row of a table has a running total.
        return f"{words[1].removeprefix('total_')}: {words[3]}"
    return " ".join(words)


def has_metric(text: str) -> bool:
    """Return whether a line reports a measured figure of a training."""
    return _METRIC.search(text) is not None


def totals_in(text: str) -> Iterator[tuple[str, float]]:
    """Yield the unit and the value of each setting such as ``max_steps=500`` or ``--epochs 9``."""
    for found in _SETTING.finditer(text):
        unit, kind = _UNITS[found["unit"] or found["noun"]]
        total = _number(found["total"] or found["number"])
        if total and kind != "unnamed" and not found[0].startswith(_NO_TOTALS):
            yield unit, total


def counts_in(text: str) -> list[Count]:
    """Return the counts of a line, at most one for each unit."""
    counts: dict[str, Count] = {}
    if bar := _BAR.search(text):
        count = _of_bar(bar)
        counts[count.unit] = count
        text = _without(text, bar)
    for found in _NAMED.finditer(text):
        text = _without(text, found)
        if named := _of_named(found):
            counts.setdefault(named.unit, named)
    if "epoch" not in counts and (epoch := _UNNAMED_EPOCH.search(text)):
        value, total, *_ = (*map(float, filter(None, epoch.groups())), 0.0)
        counts["epoch"] = Count("epoch", "epoch", value, total)
        text = _without(text, epoch)
    for found in _FRACTION.finditer(text):
        if fraction := _of_fraction(found, is_beside_bar=bar is not None):
            counts.setdefault("outer" if bar else fraction.unit, fraction)
    return [each for each in counts.values() if not 0 < each.total < each.value]


def _without(text: str, found: re.Match[str]) -> str:
    """Blank a match out, and keep the places of the others."""
    return text[: found.start()] + ";" * len(found[0]) + text[found.end() :]


def _number(text: str | None) -> float:
    if not text:
        return 0.0
    return float(text.rstrip("kmg").replace(",", "")) * _FACTORS.get(text[-1], 1)


def _of_bar(bar: re.Match[str]) -> Count:
    title = bar.string[: bar.start()]
    rate = _BAR_UNIT.search(bar.string, bar.end())
    word = (rate[1] or rate[2]) if rate else ""
    if named := _TITLE_UNIT.search(title):
        word = named[1]
    # Every bar counts "it" unless it is told otherwise, and "Iteration" often titles an epoch.
    kind: Kind
    unit, kind = ("", "unnamed") if word in ("", "it", "iteration") else _UNITS[word]
    value = _number(bar["count"] or bar["alone"])
    is_aside = _ASIDE.search(title) and not has_metric(title)
    if is_aside or "b/s" in bar.string[bar.end() :]:
        kind = "aside"
    return Count(kind, unit, value, _number(bar["total"]), is_exact=True)


def _of_named(found: re.Match[str]) -> Count | None:
    unit, kind = _UNITS[found["unit"]]
    before = found.string[: found.start()]
    total = _number(found["total"])
    is_decimal = "." in found["count"] and found["count"][-1].isdecimal()
    if is_decimal and kind != "epoch":
        return None
    if not total and (
        _REFERS_BACK.search(before)
        or found[0].startswith(("epochs", "num_epochs", "it "))
        or (unit in ("run", "seed", "stage", "phase") and not has_metric(found.string))
    ):
        return None
    is_aside = _ASIDE.search(before[-20:] + found[0]) and not has_metric(before)
    if is_aside and kind not in ("epoch", "repeat"):
        kind = "aside"
    return Count(kind, unit, _number(found["count"]), total, is_exact=is_decimal)


def _of_fraction(found: re.Match[str], *, is_beside_bar: bool) -> Count | None:
    text = found.string
    before = text[: found.start()]
    if _NO_COUNT.search(before[-20:]):
        return None
    unit, kind = _UNITS.get(found["unit"], ("", "unnamed"))
    is_training = has_metric(text) or _DRAWING.search(text) or ";;;" in before
    if _ASIDE.search(before[-30:]) or not (unit or is_training):
        kind = "aside"
    if is_beside_bar and not unit:
        kind = "repeat"
    return Count(kind, unit, _number(found["count"]), _number(found["total"]))
