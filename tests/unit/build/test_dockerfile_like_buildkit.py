"""Dockerfiles that BuildKit takes although its reference is silent about them, or stricter."""

import pytest

from hostd.build.dockerfile import parse
from hostd.build.outline import platform_arguments
from hostd.errors import DockerfileError
from tests.unit.build.test_dockerfile_evaluation import BASE, config, plan, stages, works

OWN = platform_arguments()["TARGETARCH"]
ALIAS = {"amd64": "x86_64", "arm64": "aarch64"}[OWN]


@pytest.mark.parametrize("mark", ["<< EOF", "<<\tEOF", "<<- EOF", "<<  'EOF'", '<< "EOF"'])
def test_heredoc_may_have_a_space_before_its_name(mark):
    (alone,) = works(f"RUN {mark}\necho\nEOF")
    assert alone.args[-1] == "echo\n"
    (command,) = works(f"RUN cat {mark} > /f\ntext\nEOF")
    assert command.args[-1] == f"cat {mark} > /f\ntext\nEOF"
    (copy,) = works(f"ENV A=1\nCOPY {mark} /f\n$A\nEOF")
    (source,) = copy.sources
    assert source.entries[0].data == (b"1\n" if mark.endswith("F") else b"$A\n")
    assert (copy.destination, copy.into_directory) == ("/f", False)


@pytest.mark.parametrize(
    "command", ["echo $((1 << 3))", "echo $(( (1+1) << n ))", "cat <<< word", "echo '<< EOF'"]
)
def test_shifts_and_here_strings_are_no_heredocs(command):
    (work,) = works(f"RUN {command}")
    assert work.args[-1] == command


def test_heredoc_may_follow_arithmetic_and_have_a_dollar_in_its_name():
    (instruction,) = parse("RUN head -$((1 << 1)) << $END\nx\n$END").instructions
    assert [doc.name for doc in instruction.heredocs] == ["$END"]


def test_trigger_keeps_its_heredoc():
    base = config("ONBUILD RUN <<EOF\necho a\nEOF\nUSER me")
    (step,) = stages("FROM x").steps(base)
    assert step.work.args[-1] == "echo a\n"


@pytest.mark.parametrize(
    ("given", "value"), [({}, "1-1"), ({"A": "2"}, "2-2"), ({"B": "3"}, "1-3")]
)
def test_default_of_an_argument_sees_those_to_its_left(given, value):
    assert config("ARG A=1 B=$A\nENV V=$A-$B", given).env["V"] == value
    assert stages("ARG A=1 B=$A\nFROM x:$A-$B", **given).base().image == f"x:{value}"


def test_argument_without_a_default_brings_the_outer_value_to_its_right():
    assert plan("ARG A=1\nFROM x\nARG A B=$A\nENV V=$B")[-1].config.env["V"] == "1"


def test_default_of_a_given_argument_is_not_read():
    assert config("ARG A=${B:?}\nENV V=$A", {"A": "1"}).env["V"] == "1"


def test_argument_hides_an_earlier_variable_for_steps_and_not_in_the_image():
    steps = plan("FROM x\nENV V=env\nARG V=arg\nRUN a\nENV SEEN=$V\nENV V=again\nRUN b")
    assert (steps[2].work.env, steps[-1].work.env) == ((("V", "arg"),), ())
    assert (steps[3].config.env["SEEN"], steps[3].config.env["V"]) == ("arg", "env")


@pytest.mark.parametrize(
    ("word", "value"),
    [
        ("a$$b", "ab"),
        ("a$$", "a"),
        ("a${$}b", "ab"),
        ("$12x", "x"),
        ("${10:-d}", "d"),
        ("$1", "one"),
        ('"$1a"', "onea"),
        ("$größe", "9"),
        ("5$ $", None),
        (r"\$\$", "$$"),
    ],
)
def test_numbers_and_special_parameters_are_names(word, value):
    assert config(f"ARG 1=one größe=9\nENV V {word}").env["V"] == (value or word)


@pytest.mark.parametrize("sources", ["a.txt b.txt", "*.txt", "--from=y a b", "-- a.txt b.txt"])
def test_several_sources_go_into_a_directory_without_a_slash(sources):
    (work,) = works(f"COPY {sources} /dir")
    assert (len(work.sources), work.destination, work.into_directory) == (2, "/dir", True)


def test_pattern_without_a_match_leaves_one_file_its_name():
    (work,) = works("COPY a.txt absent* /name")
    assert not work.into_directory


@pytest.mark.parametrize(
    "wanted", [f"linux/{ALIAS}", f"Linux/{OWN.upper()}", f"linux/{OWN}/v8", ALIAS, "$BUILDPLATFORM"]
)
def test_platform_has_several_names(wanted):
    assert stages(f"FROM --platform={wanted} x").base().image == "x"


def test_stage_of_another_platform_is_refused_only_when_it_is_built():
    found = stages(f"FROM --platform=linux/s390x x AS s390x\nFROM y AS {OWN}\nFROM $TARGETARCH")
    assert found.base() == 1
    with pytest.raises(DockerfileError, match="platform is linux/s390x"):
        found.base(0)


def test_last_stage_of_a_name_counts():
    text = 'FROM x AS base\nFROM base AS base\nFROM y AS base\nCOPY --from="base" a b'
    found = stages(text, "base")
    assert (found.target, found.base(1)) == (2, 0)
    assert found.steps(BASE)[0].sources[0].origin == 1


@pytest.mark.parametrize(("target", "name"), [("", "last"), ("first", "first")])
def test_target_stage_is_an_argument(target, name):
    found = stages("FROM x:$TARGETSTAGE AS first\nFROM x AS last", target)
    assert found.base(0).image == f"x:{name}"


def test_flags_may_be_quoted_or_come_out_empty():
    (work,) = works('ARG WHO\nCOPY --chown=$WHO --chmod=$WHO --link="true" a.txt /a')
    assert (work.owner, work.mode, work.is_linked) == (None, None, True)
    check = config('HEALTHCHECK --interval="5s" --timeout=0 --retries="2" CMD x').healthcheck
    assert (check.interval_ns, check.timeout_ns, check.retries) == (5 * 10**9, 0, 2)


def test_options_of_mounts_in_all_their_spellings():
    (work,) = works(
        "RUN --mount=type=BIND,target=/a,ro=false --mount=target=/b,rw=True"
        " --mount=type=cache,target=/c,rw=false,sharing=Locked --mount=type=secret,src=key,ro x"
    )
    assert [mount.read_only for mount in work.mounts] == [False, False, True, True]
    assert (work.mounts[2].sharing, work.mounts[3].target) == ("locked", "/run/secrets/key")


def test_ports_of_the_host_and_signals_in_lower_case_are_taken():
    found = config("EXPOSE 8080:80 127.0.0.1:53:53/udp [::1]:1:2\nSTOPSIGNAL sigint")
    assert (found.exposed, found.stop_signal) == (("80", "53/udp", "2"), "sigint")
