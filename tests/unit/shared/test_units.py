"""Every flag and setting that takes a duration or a size takes the same spellings."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from functools import partial
from operator import attrgetter
from pathlib import Path

import click
import pytest
from hypothesis import given
from hypothesis import strategies as st

from hostd import config, daemon
from hostd.cli.amounts import Duration, Size
from hostd.cli.group import hostctl
from hostd.errors import ConfigError, InvalidError
from hostd.jobs.options import parse_dependency, parse_signal
from hostd.sdk.submission import job_options
from hostd.shared.units import (
    BYTE,
    DAY,
    GIB,
    HOUR,
    MIB,
    MINUTE,
    SECOND,
    memory_text,
    parse_duration,
    parse_moment,
    parse_past_moment,
    parse_size,
    round_up,
    spell_duration,
    spell_limit,
    spell_microseconds,
    spell_start,
)
from hostd.slurm import notation

HALF_HOUR = ["1800s", "30m", "30M", "30 min", ".5h", "0.5 hours", "29m60s", "0h 30m", "1.8e3s",
             "1_800s", "1800000ms", "30:00", "00:30:00", "0-00:30", "0-0:29:60", " 30m "]  # fmt: skip
TWO_GIB = ["2G", "2g", "2GB", "2Gi", "2 GiB", "2048M", "2097152k", "2.0G", "2147483648B"]
NO_AMOUNTS = ["", "h", "G", "1x", "-5", "-5m", "nan", "inf", "1e999", "1h30", "1:2:3:4", "1,5", "9" * 400]  # fmt: skip

DURATION_FLAGS = {
    "--timeout": SECOND,
    "backup set --every": SECOND,
    "calls link --expires": SECOND,
    "calls purge --older-than": DAY,
    "cas gc --grace": SECOND,
    **{f"cloud {verb} --{flag}": SECOND for verb in ("add", "set") for flag in ("idle", "burst-after", "lifetime")},
    "deploy --wait": SECOND,
    "doctor --time-limit": SECOND,
    "function scale --scaledown": SECOND,
    "host drain --deadline": SECOND,
    "host token --valid": SECOND,
    "image prune --unused": SECOND,
    "job purge --older-than": DAY,
    "jupyter --hours": HOUR,
    "jupyter --idle": HOUR,
    "model serve --idle": SECOND,
    "model serve --startup-timeout": SECOND,
    "sandbox create --idle-timeout": SECOND,
    "sandbox create --timeout-s": SECOND,
    "token create --days": DAY,
    "token renew --days": DAY,
    "user invite --days": DAY,
    "user provider set --days": DAY,
    "workspace create --idle-timeout": SECOND,
    "workspace update --idle-timeout": SECOND,
}  # fmt: skip
"""Each flag with the unit that its bare numbers have had since it was released."""
SIZE_FLAGS = {
    "job purge --larger-than": MIB,
    "cloud add --disk": GIB,
    "cloud set --disk": GIB,
    "jupyter --memory": MIB,
    "sandbox create --memory": MIB,
}
JOB_FLAGS = {
    **dict.fromkeys(("submit --time", "shell --time", "gpu run --time", "sandbox create --time", "jupyter --time", "job update --time", "job rerun --time"), job_options.time_limit_s),
    **dict.fromkeys(("submit --memory", "model serve --memory", "shell --memory", "gpu run --memory", "workspace create --memory", "workspace update --memory", "job update --memory", "job rerun --memory"), job_options.mebibytes),
    **{f"{each} --gpu-memory": job_options.gpu_memory for each in ("submit", "shell", "jupyter", "sandbox create", "gpu run", "workspace create", "workspace update", "job update", "job rerun")},
    **dict.fromkeys(("submit --grace", "job update --grace", "job rerun --grace"), job_options.grace_s),
}  # fmt: skip
"""These flags are texts to click, because the SDK and script lines share their readers."""


def options(command: click.Command, path: str = "") -> Iterator[tuple[str, click.Option]]:
    for each in command.params:
        if isinstance(each, click.Option) and not (each.hidden or each.is_flag):
            yield f"{path} {each.opts[-1]}".strip(), each
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            found = command.get_command(context, name)
            assert found is not None
            yield from options(found, f"{path} {name}")


OPTIONS = dict(options(hostctl()))


def test_no_flag_has_a_parser_of_its_own() -> None:
    names = r"time|deadline|grace|idle|every|valid|expire|-(after|s|days|hours|disk)$|memory"
    words = r"(?i)\b(seconds|minutes|MiB|GiB)\b"
    amounts = {
        flag
        for flag, each in OPTIONS.items()
        if isinstance(each.type, Duration | Size)
        or each.metavar in ("TIME", "SIZE", "AGE", "S", "H")
        or re.search(names, each.opts[-1])
        or re.search(words, each.help or "")
    }
    counts = {"share set --max-gpu-hours"}
    moments = {
        f"{name} --{end}" for name in ("events", "logs", "model logs") for end in ("since", "until")
    }
    assert amounts - counts - moments == {*DURATION_FLAGS, *SIZE_FLAGS, *JOB_FLAGS}


def in_base_unit(read: Callable[[str], float | None], unit: int, text: str) -> float | None:
    """Return seconds or bytes, or None however the flag refuses the text."""
    try:
        amount = read(text)
    except (click.BadParameter, InvalidError, SystemExit):
        return None
    return None if amount is None else amount * unit


def signal_s(text: str) -> float | None:
    found = parse_signal(f"USR1@{text}")
    return found and found.before_s


def leave_deadline_s(text: str) -> float:
    return float(daemon._parser("leave").parse_args(["leave", f"--deadline-s={text}"]).deadline_s)


DURATIONS = {
    **{flag: (partial(in_base_unit, OPTIONS[flag].type, unit), unit) for flag, unit in DURATION_FLAGS.items()},
    "submit --time": (partial(in_base_unit, job_options.time_limit_s, SECOND), MINUTE),
    "submit --grace": (partial(in_base_unit, job_options.grace_s, SECOND), SECOND),
    "submit --signal": (partial(in_base_unit, signal_s, SECOND), SECOND),
    "sbatch --time": (partial(in_base_unit, notation.minutes_of, MINUTE), MINUTE),
    "hostd leave --deadline-s": (partial(in_base_unit, leave_deadline_s, SECOND), SECOND),
}  # fmt: skip
SIZES = {
    **{flag: (partial(in_base_unit, OPTIONS[flag].type, unit), unit) for flag, unit in SIZE_FLAGS.items()},
    "submit --memory": (partial(in_base_unit, job_options.mebibytes, MIB), MIB),
    "submit --gpu-memory": (partial(in_base_unit, job_options.gpu_memory, MIB), MIB),
    "sbatch --mem": (partial(in_base_unit, notation.mebibytes_of, MIB), MIB),
    "volume quota": (partial(in_base_unit, Size(BYTE), BYTE), BYTE),
}  # fmt: skip


@pytest.mark.parametrize("flag", DURATIONS)
def test_every_flag_takes_every_spelling_of_a_duration(flag: str) -> None:
    read, bare = DURATIONS[flag]
    assert [read(text) for text in HALF_HOUR] == pytest.approx([1_800] * len(HALF_HOUR))
    assert read("7") == 7 * bare
    assert [text for text in NO_AMOUNTS if read(text) is not None] == []


@pytest.mark.parametrize("flag", SIZES)
def test_every_flag_takes_every_spelling_of_a_size(flag: str) -> None:
    read, bare = SIZES[flag]
    assert {read(text) for text in TWO_GIB} == {2 * GIB}
    assert read("512") == 512 * bare
    assert [text for text in NO_AMOUNTS if read(text) is not None] == []


def setting(key: str, text: str, tmp_path: Path) -> float:
    (path := tmp_path / "hostd.toml").write_text(f'{key} = "{text}"')
    return float(attrgetter(key)(config.load(flags={}, environ={}, path=path)))


@pytest.mark.parametrize("key", [key for key in config.known_keys() if config.unit_of(key)])
def test_every_setting_with_a_unit_takes_the_spellings(key: str, tmp_path: Path) -> None:
    unit = config.unit_of(key)
    assert unit is not None
    if unit.parse is parse_size:
        amount, texts = 2 * GIB, TWO_GIB
    elif unit.length == SECOND:
        amount, texts = 60, ["1m", "0m60s", "1:00", "0-0:1"]
    else:
        amount, texts = 7 * DAY, ["1w", "6d24h", "168:00:00", "7-0"]
    assert {setting(key, text, tmp_path) * unit.length for text in texts} == {amount}
    assert setting(key, "60", tmp_path) == 60
    with pytest.raises(ConfigError, match=f"{key} is '1x', expected a number, or a"):
        setting(key, "1x", tmp_path)


def test_a_setting_in_whole_units_is_rounded_up_and_a_count_has_no_unit(tmp_path: Path) -> None:
    assert setting("limits.image_days", "1h", tmp_path) == 1  # 0 would turn the expiry off.
    with pytest.raises(ConfigError, match="expected int"):
        setting("limits.containers_max", "1k", tmp_path)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("90", 5_400), ("1:30", 90), ("1:90", 150), ("1:02:03", 3_723), ("2-3", 183_600), ("2-3:04", 183_840), ("2-03:04:05", 183_845)],
)  # fmt: skip
def test_slurms_forms_keep_their_meaning(text: str, seconds: int) -> None:
    assert job_options.time_limit_s(text) == seconds
    assert notation.minutes_of(text) == -(-seconds // 60)


def test_spellings_that_only_one_flag_has_keep_their_meaning() -> None:
    assert job_options.mebibytes("512B") == 512
    assert OPTIONS["backup set --every"].type("never") == 0
    assert notation.minutes_of("UNLIMITED") == 0
    assert notation.moment_of("now-2weeks", 2e6) == 2e6 - 14 * DAY
    assert str(parse_dependency("after:fc-a+1h30m,after:fc-b+5")) == "after:fc-a+90,after:fc-b+5"


def test_a_flag_refuses_what_is_out_of_its_range() -> None:
    with pytest.raises(click.BadParameter, match="'61m' is more than 1h"):
        OPTIONS["function scale --scaledown"].type("61m")
    with pytest.raises(click.BadParameter, match="more than 0"):
        OPTIONS["--timeout"].type("0")


def test_rounding_up_ignores_the_error_of_binary_fractions() -> None:
    assert [round_up(each) for each in (1.1 * HOUR, 0, 1e-9, 1.5, 2.5, 2.0**40 + 0.5)] == [3_960, 0, 1, 2, 3, 2**40 + 1]  # fmt: skip


@pytest.mark.parametrize("text", ["0s", "0.5s", "1m0.1s", "1h30m", "1h1s", "7d", "4d4h30m5s"])
def test_a_limit_is_spelled_without_rounding(text: str) -> None:
    assert spell_limit(parse_duration(text)) == text


@given(st.integers(0, 3_599), st.integers(0, 2**24))
def test_what_is_spelled_is_read_again(seconds: int, mib: int) -> None:
    assert parse_duration(spell_duration(seconds)) == seconds
    assert parse_size(memory_text(mib), MIB) == mib


@given(st.text("0123456789.e+-_: dhmsgib\u0663"))
def test_any_text_is_an_amount_or_none(text: str) -> None:
    for amount in (parse_duration(text), parse_size(text)):
        assert amount is None or round_up(amount) >= 0


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        *((each, "2027-03-10 14:00:00") for each in ("now+90m", "+1h30m", "90m", "now+5400", "14:00", "2pm", "2:00 PM", "today 14:00")),
        *((each, "2027-03-11 00:00:00") for each in ("midnight", "tomorrow", "12am", "2027-03-11", "03/11/27", "031127", "03/11")),
        *((each, "2027-03-11 12:00:00") for each in ("noon", "12:00", "2027-03-11T12:00", "tomorrow noon", "03/11/27-12:00:00")),
        ("now", "2027-03-10 12:30:00"),
        ("01/02", "2028-01-02 00:00:00"),
        *((each, None) for each in ("", "5", "soon", "25:00", "13pm", "2027-02-30", "now+", "now+1e20", "12:60")),
    ],
)  # fmt: skip
def test_a_point_in_time_is_read_as_slurm_reads_it(text: str, expected: str | None) -> None:
    at_s = parse_moment(text, time.mktime((2027, 3, 10, 12, 30, 0, 0, 0, -1)))
    assert (at_s and time.strftime("%F %T", time.localtime(at_s))) == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        *((each, "2027-03-10 11:00:00") for each in ("90m", "1h30m", "-90min", "90 minutes ago", "now-90m", "11:00", "11am", "today 11:00", "2027-03-10 11:00", "2027-03-10T11:00:00")),
        *((each, "2027-03-09 00:00:00") for each in ("yesterday", "Yesterday", "2027-03-09")),
        ("yesterday 18:00", "2027-03-09 18:00:00"),
        ("today", "2027-03-10 00:00:00"),
        ("18:00", "2027-03-10 18:00:00"),
        ("now", "2027-03-10 12:30:00"),
        ("+1h", "2027-03-10 13:30:00"),
        *((each, None) for each in ("", "5", "2027", "soon", "25:00", "2027-02-30", "ago", "2027-03-10T11:00+25:00")),
    ],
)  # fmt: skip
def test_a_past_time_is_read_as_docker_and_journalctl_read_it(
    text: str, expected: str | None
) -> None:
    at_s = parse_past_moment(text, time.mktime((2027, 3, 10, 12, 30, 0, 0, 0, -1)))
    assert (at_s and time.strftime("%F %T", time.localtime(at_s))) == expected


@pytest.mark.parametrize(
    "text",
    [
        *("2027-01-15T08:00:00.25Z", "2027-01-15 08:00:00.250000000 UTC", "1800000000.25"),
        *("2027-01-15T09:30:00.25+01:30", "2027-01-15T03:00:00.25-0500", "@1800000000.25"),
    ],
)
def test_a_past_time_with_a_zone_does_not_depend_on_the_local_one(text: str) -> None:
    assert parse_past_moment(text, 0) == 1_800_000_000.25


@pytest.mark.parametrize("length_us", [0, 1, 999, 999_499, 999_999, 59_949_999, 59_999_999, 2592e8])
def test_a_measured_duration_can_be_given_to_a_flag(length_us):
    assert parse_duration(spell_microseconds(length_us)) == pytest.approx(length_us / 1e6, rel=0.01)


@pytest.mark.parametrize(
    ("earliest_s", "latest_s", "text"),
    [
        (0, 259_200, "within 3d"),
        (-5, -1, "now"),
        (0, None, ""),
        (90, None, "in 1m or later"),
        (61, 62, "in about 1m"),
        (5, 5_400, "in 5s to 1h30m"),
    ],
)
def test_an_expected_start_reads_as_a_sentence(earliest_s, latest_s, text):
    assert spell_start(earliest_s, latest_s) == text
