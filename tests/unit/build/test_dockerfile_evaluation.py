"""What the instructions of a Dockerfile mean: scopes, shells, sources, configuration."""

import msgspec
import pytest

from hostd.build.copying import CopyWork
from hostd.build.mounts import Mount
from hostd.build.recipe import layer_keys, parse_recipe
from hostd.build.steps import DirectoryWork, RunWork
from hostd.errors import DockerfileError
from hostd.model import Dockerfile, Healthcheck, ImageConfig, Recipe, Run, SourceFile

BASE = ImageConfig(env={"PATH": "/bin"}, cmd=("sh",))
CONTEXT = [
    SourceFile(path="a.txt", digest="sha256:" + "1" * 64),
    SourceFile(path="b.txt", digest="sha256:" + "2" * 64),
]


def plan(text, build_args=None):
    recipe = Recipe(
        steps=[Dockerfile(text=text, context=CONTEXT, build_args=build_args or {})],
    )
    return parse_recipe(recipe).steps(BASE)


def works(text, build_args=None):
    return [step.work for step in plan("FROM x\n" + text, build_args) if step.work is not None]


def config(text, build_args=None):
    return plan("FROM x\n" + text, build_args)[-1].config


def test_arg_before_from_names_the_base():
    recipe = Recipe(steps=[Dockerfile(text="ARG V=1\nARG N=deb$V\nFROM ${N}:x AS stage")])
    assert parse_recipe(recipe).base().image == "deb1:x"
    recipe = Recipe(steps=[Dockerfile(text="ARG V=1\nFROM deb$V", build_args={"V": "2"})])
    assert parse_recipe(recipe).base().image == "deb2"


def test_outer_args_need_to_be_declared_again():
    text = "ARG A=outer\nFROM x\nENV before=$A\nARG A\nENV after=$A"
    env = plan(text)[-1].config.env
    assert (env["before"], env["after"]) == ("", "outer")


def test_env_hides_arg_and_words_see_the_state_before():
    env = config("ARG A=arg\nENV A=env\nENV A=new B=$A").env
    assert (env["A"], env["B"]) == ("new", "env")


def test_build_args_win_over_defaults_and_unused_ones_warn():
    steps = plan("FROM x\nARG A=1\nRUN y", {"A": "2", "C": "3"})
    assert steps[1].work == RunWork(args=("/bin/sh", "-c", "y"), build_args=(("A", "2"),))
    assert "C" in steps[-1].warning


def test_link_is_a_flag_that_changes_the_key():
    flags = ("", "--link=False", "--link", "--link=true")
    keys = [layer_keys("base", plan(f"FROM x\nCOPY {flag} a.txt /"))[-1] for flag in flags]
    assert keys[0] == keys[1] != keys[2] == keys[3]
    with pytest.raises(DockerfileError, match="expecting boolean value for flag link, not: maybe"):
        plan("FROM x\nCOPY --link=maybe a.txt /")


def test_arg_is_not_part_of_the_image():
    assert config("ARG A=1\nRUN x").env == {"PATH": "/bin"}


def test_predefined_proxy_arguments_are_not_keyed():
    (work,) = works("RUN x", {"HTTP_PROXY": "p"})
    assert (work.build_args, work.unkeyed) == ((), (("HTTP_PROXY", "p"),))


def test_shell_applies_to_later_shell_forms():
    first, second = works('RUN a\nSHELL ["/bin/bash", "-ec"]\nRUN b')
    assert (first.args, second.args) == (("/bin/sh", "-c", "a"), ("/bin/bash", "-ec", "b"))


def test_variables_in_run_and_cmd_are_for_the_shell():
    steps = plan("FROM x\nENV A=1\nRUN echo $A\nCMD echo $A")
    assert steps[1].work.args[-1] == "echo $A"
    assert steps[2].config.cmd == ("/bin/sh", "-c", "echo $A")


def test_heredoc_alone_is_a_script():
    (work,) = works("RUN <<EOF\na\nb\nEOF")
    assert work.args == ("/bin/sh", "-c", "a\nb\n")
    (work,) = works("RUN <<-'EOF'\n\t#!/usr/bin/env python3\n\tprint(1)\nEOF")
    assert work.script == b"#!/usr/bin/env python3\nprint(1)\n"


def test_heredoc_with_a_command_is_left_to_the_shell():
    (work,) = works("RUN cat <<EOF > /x && y\n$HOME\nEOF")
    assert work.args[-1] == "cat <<EOF > /x && y\n$HOME\nEOF"


def test_copy_decides_sources_destination_owner_and_mode():
    (_, work) = works("WORKDIR /w\nARG U=me\nCOPY --chown=$U:g --chmod=0750 a.txt b.txt sub/")
    assert isinstance(work, CopyWork)
    assert [source.name for source in work.sources] == ["a.txt", "b.txt"]
    assert (work.destination, work.into_directory) == ("/w/sub", True)
    assert (work.owner, work.mode, work.unpack) == ("me:g", 0o750, False)


def test_copy_understands_patterns_json_and_dots():
    (work,) = works('COPY ["*.txt", "."]')
    assert [source.name for source in work.sources] == ["a.txt", "b.txt"]
    assert (work.destination, work.into_directory) == ("/", True)


def test_copy_heredocs_become_files_and_expand():
    (work,) = works("ENV A=1\nCOPY <<one <<'two' a.txt /d/\nx=$A\none\ny=$A\ntwo")
    assert [(s.name, s.entries[0].data) for s in work.sources] == [
        ("one", b"x=1\n"),
        ("two", b"y=$A\n"),
        ("a.txt", None),
    ]


def test_pattern_without_match_warns():
    steps = plan("FROM x\nCOPY *.rs /d/")
    assert steps[0].warning == "no file matches: nothing is copied"


def test_workdir_is_relative_to_the_last_one_and_made_for_the_user():
    assert works("USER me\nWORKDIR /a\nWORKDIR b/../c\nWORKDIR /") == [
        DirectoryWork(path="/a", owner="me"),
        DirectoryWork(path="/a/c", owner="me"),
    ]


def test_configuration_of_all_kinds():
    result = config(
        'ENV a=1 b="two words" c=$a\nENV old style value\nLABEL x=y "a b"="c"\nUSER me:g\n'
        'EXPOSE 80 8080-8090/udp 80\nENTRYPOINT ["e"]\nCMD c d'
    )
    assert result == ImageConfig(
        env={"PATH": "/bin", "a": "1", "b": "two words", "c": "", "old": "style value"},
        user="me:g",
        labels={"x": "y", "a b": "c"},
        exposed=("80", "8080-8090/udp"),
        entrypoint=("e",),
        cmd=("/bin/sh", "-c", "c d"),
    )


def test_entrypoint_drops_the_command_of_the_base_only():
    assert config("ENTRYPOINT e").cmd == ()
    assert config('CMD ["own"]\nENTRYPOINT e').cmd == ("own",)


def test_configuration_for_other_engines_is_kept():
    result = config(
        'STOPSIGNAL SIGINT\nVOLUME /a "/b c"\nVOLUME ["/d"]\nONBUILD RUN x $A\n'
        "HEALTHCHECK --interval=1m30s --timeout=500ms --retries=3 CMD curl localhost\n"
    )
    assert result.stop_signal == "SIGINT"
    assert result.volumes == ("/a", "/b c", "/d")
    assert result.onbuild == ("RUN x $A",)
    assert result.healthcheck == Healthcheck(
        test=("CMD-SHELL", "curl localhost"),
        interval_ns=90 * 10**9,
        timeout_ns=5 * 10**8,
        retries=3,
    )
    assert config('HEALTHCHECK CMD ["a", "b"]').healthcheck.test == ("CMD", "a", "b")
    assert config("HEALTHCHECK NONE").healthcheck.test == ("NONE",)


def test_volumes_are_directories_of_the_image():
    assert works("WORKDIR /w\nVOLUME a /b")[1:] == [
        DirectoryWork(path="/w/a"),
        DirectoryWork(path="/b"),
    ]


def test_maintainer_warns():
    (step,) = plan("FROM x\nMAINTAINER me")
    assert step.warning.startswith("MAINTAINER has no effect")


# --- stages ---------------------------------------------------------------------------------------

STAGES = """ARG TAG=1
FROM base:$TAG AS Build
ARG TAG
RUN make $TAG
FROM build AS test
RUN check
FROM scratch
COPY --from=build --chown=1 /out/* "/a file" /app/
COPY --from=other:2 /x /y
COPY --from=0 /z .
"""


def stages(text, target="", **build_args):
    step = Dockerfile(text=text, context=CONTEXT, target=target, build_args=build_args)
    return parse_recipe(Recipe(steps=[step]))


def test_stages_stand_on_images_and_on_each_other():
    found = stages(STAGES)
    assert found.target == 2
    assert [found.base(0).image, found.base(1), found.base(2).image] == ["base:1", 0, "scratch"]
    assert [found.name(number) for number in range(3)] == ["build", "test", "stage-2"]
    (_, run) = found.steps(BASE, 0)
    assert run.work.build_args == (("TAG", "1"),)


def test_copy_from_names_stages_numbers_and_images():
    steps = stages(STAGES).steps(BASE)
    sources = [(source.origin, source.pattern) for step in steps for source in step.sources]
    assert sources == [(0, "/out/*"), (0, "/a file"), ("other:2", "/x"), (0, "/z")]


@pytest.mark.parametrize(("target", "number"), [("test", 1), ("BUILD", 0), ("1", 1), ("", 2)])
def test_target_is_a_name_or_a_number(target, number):
    assert stages(STAGES, target).target == number


def test_steps_after_a_dockerfile_belong_to_its_target():
    recipe = Recipe(steps=[Dockerfile(text=STAGES, target="build"), Run(command="more")])
    found = parse_recipe(recipe)
    assert [step.text for step in found.steps(BASE)][-1] == "RUN more"
    assert len(found.steps(BASE, 1)) == 1


def test_triggers_of_the_base_come_first_and_end_there():
    base = msgspec.structs.replace(BASE, onbuild=("COPY a.txt /t", "ARG V=1", "ENV B=$V"))
    steps = stages("FROM x\nENV C=$B").steps(base)
    assert [step.text.split()[0] for step in steps] == ["COPY", "ARG", "ENV", "ENV"]
    assert (steps[-1].config.env["C"], steps[-1].config.onbuild) == ("1", ())
    broken = msgspec.structs.replace(BASE, onbuild=("COPY absent /t",))
    with pytest.raises(DockerfileError, match="Dockerfile:2:1: ONBUILD: source 'absent'") as caught:
        stages("# x\nFROM x").steps(broken)
    assert caught.value.fields["line"] == 2


# --- RUN --mount ----------------------------------------------------------------------------------


def test_mounts_of_all_kinds():
    (_, work) = works(
        "WORKDIR /w\n"
        "RUN --mount=type=cache,target=/c,sharing=locked,uid=5,mode=0700 "
        "--mount=target=ctx,rw --mount=type=bind,src=a.txt,dst=/a "
        "--mount=type=tmpfs,target=/t --mount=type=secret,id=key,required "
        "--mount=type=secret,id=tok,env=TOKEN --network=none x"
    )
    cache, context, file, tmpfs, secret, token = work.mounts
    assert cache == Mount(kind="cache", target="/c", id="/c", sharing="locked", uid=5, mode=0o700)
    assert (context.target, context.read_only, len(context.files.entries)) == ("/w/ctx", False, 2)
    assert (file.target, file.read_only, file.files.is_directory) == ("/a", True, False)
    assert (tmpfs.kind, tmpfs.target) == ("tmpfs", "/t")
    assert (secret.target, secret.is_required) == ("/run/secrets/key", True)
    assert (token.target, token.variable) == ("", "TOKEN")
    assert not work.has_network


@pytest.mark.parametrize(
    ("text", "line", "column", "message"),
    [
        ("", 1, 1, "there is no FROM"),
        ("RUN x", 1, 1, "RUN stands before FROM"),
        ("FROM a b", 1, 1, "FROM requires either one or three arguments"),
        ("FROM $NO", 1, 1, "base name ($NO) should not be blank"),
        ("FROM --platform=linux/mips x", 1, 1, "can take this work have"),
        ("FROM x AS 1", 1, 1, "invalid name for build stage: '1'"),
        ("FROM x\nCOPY --from=0 a b", 2, 6, "invalid stage index 0"),
        ("FROM x AS a\nCOPY --from=a a b", 2, 6, "does not stand before this one"),
        ("FROM x\nRUN --mount=type=gpu x", 2, 5, 'unsupported mount type "gpu"'),
        ("FROM x\nRUN --mount=type=cache x", 2, 5, "needs a target"),
        ("FROM x\nRUN --mount=type=tmpfs,targt=/x x", 2, 5, "unexpected key 'targt'"),
        ("FROM x\nRUN --mount=type=cache,target=/x,uid=me x", 2, 5, "uid is 'me'"),
        ("FROM x\nRUN --mount=source=no,target=/x x", 2, 5, "'no' is not in the build context"),
        ("FROM x\nRUN --network=host x", 2, 1, "a network of its own or none"),
        ("FROM x\nSTOPSIGNAL now!", 2, 1, "signal is 'now!'"),
        ("FROM x\nHEALTHCHECK curl", 2, 13, "unknown type 'CURL' in HEALTHCHECK (try CMD)"),
        ("FROM x\nHEALTHCHECK --interval=5 CMD x", 2, 1, "--interval is '5'"),
        ("FROM x\nONBUILD FROM y", 2, 1, "FROM isn't allowed as an ONBUILD trigger"),
        ("FROM x\nONBUILD NO y", 2, 9, "unknown instruction: NO"),
        ("FROM x\nCOPY a.txt", 2, 1, "needs sources and a destination"),
        ("FROM x\nADD --checksum=sha256:0 a.txt /d", 2, 1, "one source that is an address"),
        ("FROM x\nRUN --mount=target=/x,rw=yes x", 2, 5, "readwrite is 'yes'"),
        ("FROM x\nCOPY \\\n  no.txt /d", 3, 3, "'no.txt' is not in the build context"),
        ("FROM x\nCOPY ../a /d", 2, 6, "not in the build context"),
        ("FROM x\nCOPY [ /d", 2, 6, "ends too early"),
        ("FROM x\nCOPY --chmod=u+q a.txt /d", 2, 1, "expected an octal number"),
        ("FROM x\nCOPY --chown= a.txt /d", 2, 1, "--chown is empty"),
        ("FROM x\nADD git@e.x:y.git /d", 2, 5, "repositories come by http or https"),
        ("FROM x\nADD --checksum=md5:1 https://e.x/y /d", 2, 1, "expected sha256:"),
        ("FROM x\nENV a", 2, 1, "ENV a has no value"),
        ("FROM x\nENV a=1 b", 2, 9, "'b' has no ="),
        ("FROM x\nENV =1", 2, 5, "no name before ="),
        ("FROM x\nENV a=${b", 2, 7, "} is missing"),
        ("FROM x\nENV a 'b", 2, 7, "quote ' is not closed"),
        ("FROM x\nUSER a:b:c", 2, 1, "user is 'a:b:c'"),
        ("FROM x\nUSER $NO", 2, 1, "user is ''"),
        ("FROM x\nWORKDIR $NO", 2, 1, "empty after expansion"),
        ("FROM x\nEXPOSE http", 2, 1, "port is 'http'"),
        ("FROM x\nARG =1", 2, 5, "ARG needs a name"),
        ("FROM x\nCOPY <<a/b /d\nx\na/b", 2, 6, "cannot be the name of a file"),
        ("FROM x\nWORKDIR /" + "a" * 300, 2, 1, "cannot be a path of an image"),
    ],
)
def test_errors_name_line_and_column(text, line, column, message):
    with pytest.raises(DockerfileError) as caught:
        plan(text)
    assert message in caught.value.text
    assert (caught.value.fields["line"], caught.value.fields["column"]) == (line, column)


def last_run_of_stages(text, build_args):
    """Plan all stages in their order, and return the variables of the last one's last command."""
    stages = parse_recipe(Recipe(steps=[Dockerfile(text=text, build_args=build_args)]))
    configs = []
    for number in range(stages.target + 1):
        base = stages.base(number)
        steps = stages.steps(configs[base] if isinstance(base, int) else BASE, number)
        configs.append(steps[-1].config if steps else BASE)
    return {**dict(steps[-1].work.build_args), **steps[-1].config.env, **dict(steps[-1].work.env)}


@pytest.mark.parametrize(
    ("text", "build_args", "expected"),
    [
        ("ARG A=1\nFROM a", {}, "1"),
        ("ARG A=1\nFROM a AS b\nFROM b", {"A": "2"}, "2"),
        ("ARG A=1\nFROM a\nARG A", {}, "1"),
        ("ARG A=1\nFROM a\nARG A=${A}2", {}, "12"),
        ("ARG A=1\nFROM x", {"A": "2"}, None),
        ("ARG A=1\nFROM a AS sibling\nARG A=2\nFROM a", {}, "1"),
        ("ARG A=1\nENV A=2\nFROM a", {}, "2"),
        ("ENV A=1\nARG A=2\nFROM a", {}, "1"),
    ],
)
def test_a_stage_inherits_the_arguments_of_its_base_stage(text, build_args, expected):
    assert last_run_of_stages(f"FROM x AS a\n{text}\nRUN y", build_args).get("A") == expected
