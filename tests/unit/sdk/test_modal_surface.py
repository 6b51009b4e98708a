"""hostd beside Modal's client: its names, its ranges, its meanings."""

from __future__ import annotations

import asyncio
import builtins
import json
import os
import pickle
import subprocess
import sys
from pathlib import PurePosixPath

import pytest

import hostd
from hostd import errors, exception
from hostd.cli.modal.modal_command import translated
from hostd.errors import InvalidError
from hostd.sdk import dotenv
from hostd.sdk.modal_names.timeouts import for_caller
from hostd.sdk.twin import also_iterated, both_static
from tests import modal_surface

DOTENV = """\
PART=rig
export WORD=${PART}ht   # a comment
FROM_OUTSIDE="${OUTSIDE}/${ABSENT:-else}/${ABSENT:-}/$PART"
SINGLE='a\\n \\' ${PART}'
DOUBLE="a\\n\\t\\" \\$ \\\\ b
c" # comment
HASH=a#b
TAB=a\t#b
  SPACED = a b
'QUOTED'=1
ALONE
EMPTY=
PART=${PART}id
"""
AS_READ = {
    "PART": "rigid", "WORD": "right", "FROM_OUTSIDE": "out/else//$PART", "SINGLE": "a\\n ' rig",
    "DOUBLE": 'a\n\t" \\$ \\ b\nc', "HASH": "a#b", "TAB": "a", "SPACED": "a b", "QUOTED": "1",
    "ALONE": "", "EMPTY": "",
}  # fmt: skip


def plain() -> None: ...


@pytest.fixture
def as_modal(monkeypatch):
    monkeypatch.setenv("HOSTD_AS_MODAL", "1")


@pytest.mark.long
def test_every_difference_from_the_real_client_is_accounted_for_and_in_the_manual():
    result = modal_surface.compare()
    assert result["unexplained"] == []
    assert result["count"] > 1_000, "the walk found the client"
    page = modal_surface.PAGE.read_text()
    assert page == modal_surface.page_with(result["table"]), "python -m tests.modal_surface"


@pytest.mark.long
def test_python_dotenv_reads_the_sample_as_is_expected_of_us(tmp_path):
    (tmp_path / ".env").write_text(DOTENV)
    code = "import dotenv, json; print(json.dumps(dotenv.dotenv_values('.env')))"
    env = {"PYTHONPATH": str(modal_surface.real_client()), "OUTSIDE": "out"}
    said = subprocess.check_output([sys.executable, "-c", code], env=env, cwd=tmp_path, timeout=60)
    assert {name: value or "" for name, value in json.loads(said).items()} == AS_READ


def test_dotenv_files_are_read_as_python_dotenv_reads_them(tmp_path, monkeypatch):
    monkeypatch.setenv("OUTSIDE", "out")
    (tmp_path / ".env").write_text(DOTENV)
    assert dotenv.read(str(tmp_path / ".env")) == AS_READ


def test_a_reference_to_an_unset_variable_is_refused_and_not_quoted(tmp_path):
    (tmp_path / ".env").write_text("A=1\n\nPASSWORD='x${y9z}x'\n")
    with pytest.raises(InvalidError, match=r"line 3: PASSWORD has a \$\{\.\.\.} that names no"):
        dotenv.read(str(tmp_path / ".env"))


def test_the_hint_for_a_literal_reference_works(tmp_path):
    (tmp_path / ".env").write_text("PASSWORD='x${:-$}{y9z}x'\n")
    assert dotenv.read(str(tmp_path / ".env")) == {"PASSWORD": "x${y9z}x"}


def test_as_modal_a_wrong_line_or_no_file_is_a_warning(tmp_path, as_modal):
    (tmp_path / ".env").write_text('A=1\nwhat is this\nB="open\nC=3')
    with pytest.warns(UserWarning, match="line [23]") as said:
        assert dotenv.read(str(tmp_path / ".env")) == {"A": "1", "C": "3"}
    assert len(said) == 2
    with pytest.warns(UserWarning, match="the secret is empty"):
        hostd.Secret.from_dotenv(tmp_path, filename="no-such.env")


@pytest.mark.parametrize(
    ("keyword", "call"),
    [
        ("routing_region", lambda app: app.cls(routing_region="eu")),
        ("i6pn", lambda app: app.function(i6pn=True)),
        ("experimental_options", lambda app: app.server(experimental_options={"a": 1})),
        ("proxy", lambda app: app.function(proxy=hostd.Proxy.from_name("p"))),
        ("scaleup_window", lambda app: app.server(scaleup_window=5)),
        ("exit_grace_period", lambda app: app.server(exit_grace_period=5)),
        ("cpu", lambda _: hostd.Image.debian_slim().run_function(plain, cpu=2)),
        ("memory", lambda _: hostd.Image.debian_slim().run_function(plain, memory=64)),
        ("include_source", lambda _: hostd.Image.debian_slim().run_function(plain, include_source=False)),
        ("timeout", lambda _: hostd.Image.debian_slim().run_function(plain, timeout=100_000)),
        ("version", lambda _: hostd.Volume.from_name("v", version=2)),
        ("platform", lambda _: hostd.Image.debian_slim(platform="linux/arm64")),
        ("max_retries", lambda app: app.function(retries=1_000)),
        ("max_inputs", lambda _: hostd.concurrent(max_inputs=5_000)),
    ],
)  # fmt: skip
def test_what_is_ignored_or_lowered_is_warned_of_at_the_users_line(keyword, call, as_modal):
    with pytest.warns(UserWarning, match=keyword) as said:
        call(hostd.App("a"))
    assert [(each.filename, "None" in str(each.message)) for each in said] == [(__file__, False)]


@pytest.mark.parametrize(
    "call",
    [
        lambda app: app.run(interactive=True),
        lambda app: app.server(h2_enabled=True),
        lambda app: app.function(allow_pickle=False),
        lambda app: app.sandboxes.stats,
        lambda _: hostd.Sandbox.create(custom_domain="a.example"),
        lambda _: hostd.Sandbox.create(runtime="vm"),
        lambda _: hostd.Image.from_aws_ecr("tag"),
    ],
)
def test_what_is_refused_has_a_sentence(call):
    with pytest.raises(errors.InvalidError, match=r"is not supported: (?!None)."):
        call(hostd.App("a"))


@pytest.mark.parametrize(
    ("given", "fields"),
    [
        ({"cpu": 0, "memory": 0, "max_containers": 0, "gpu": None, "secrets": None}, {}),
        ({"memory": 8, "allow_pickle": True}, {"memory_mib": 16}),
        ({"scaledown_window": 3_600}, {"scaledown_window_s": 3_600}),
        ({"gpu": ["h100!:2", "B200+"]}, {"gpu": ["H100:2", "B200:1", "B300:1"]}),
        ({"max_inputs": 1}, {"single_use": True}),
        ({"env": {"A": None, "B": "b"}}, {"env": {"B": "b", "HOSTD_AS_MODAL": "1"}}),
    ],
)
def test_modals_ranges_and_spellings_are_taken(given, fields, as_modal):
    usual = hostd.App("a").function()(plain).fields
    assert hostd.App("a").function(**given)(plain).fields == {**usual, **fields}


def test_paths_name_where_an_apps_volumes_are_mounted():
    volume = hostd.Volume.from_name("v").read_only()
    app = hostd.App("a", volumes={PurePosixPath("/data"): volume})
    assert app.function()(plain).fields["mounts"] == {PurePosixPath("/data"): volume}
    assert volume.read_only
    assert not hostd.Volume.from_name("v").read_only


@pytest.mark.parametrize(
    ("given", "hint"),
    [
        ({"gpus": 1}, "did you mean gpu="),
        ({"timout": 1}, "did you mean timeout="),
        ({"keep_warm": 1}, "min_containers="),
        ({"memory": "16G"}, "write memory=16384"),
        ({"memory": ("1 GiB", "2 GiB")}, "write memory=1024"),
        ({"timeout": "2h"}, "write timeout=7200"),
        ({"cpu": "two"}, "cpu is a number"),
    ],
)
def test_common_mistakes_get_a_hint(given, hint):
    app = hostd.App("a")
    for call in (app.function, app.cls, app.server, app.function()(plain).with_options):
        with pytest.raises(errors.InvalidError) as caught:
            call(**given)
        assert hint in caught.value.hint


def test_an_unknown_keyword_is_still_pythons_type_error():
    with pytest.raises(TypeError, match="did you mean gpu="):
        hostd.Sandbox.create(gpus=1)


@pytest.mark.parametrize("code", ["function_timed_out", "output_expired", "timed_out"])
def test_an_end_by_time_looks_like_not_ready_to_no_poller(code, monkeypatch):
    ended = errors.from_problem({"code": code, "detail": "late"})
    polled, awaited = for_caller(ended, is_polled=True), for_caller(ended)
    assert not isinstance(polled, builtins.TimeoutError)
    assert isinstance(awaited, builtins.TimeoutError), "as programs for hostd 0.1.0 catch it"
    for each in (polled, awaited, pickle.loads(pickle.dumps(awaited))):
        assert isinstance(each, errors.BY_CODE[code])
        assert isinstance(each, exception.TimeoutError)
        assert str(each) == "late"
    monkeypatch.setenv("HOSTD_AS_MODAL", "1")
    assert not isinstance(for_caller(ended), builtins.TimeoutError)


def test_not_ready_is_both_timeout_errors():
    error = pickle.loads(pickle.dumps(errors.TimeoutError("not yet", hint="wait", n=1)))
    assert isinstance(error, builtins.TimeoutError)
    assert (str(error), error.hint, error.fields) == ("not yet", "wait", {"n": 1})


def test_the_default_image_has_the_clients_python_only_as_modal(monkeypatch):
    usual = hostd.Image.debian_slim().steps
    monkeypatch.setattr(sys, "version_info", (3, 13, 1))
    assert hostd.Image.debian_slim().steps == usual
    monkeypatch.setenv("HOSTD_AS_MODAL", "1")
    assert "python=3.13" in hostd.Image.debian_slim().steps[1]["command"]


def test_a_listing_can_be_awaited_and_iterated():
    class Things:
        @also_iterated
        @both_static
        def all() -> list[int]:
            return [1, 2]

    async def both_ways():
        return await asyncio.wait_for(Things.all.aio(), 60), [n async for n in Things.all.aio()]

    assert asyncio.run(both_ways()) == ([1, 2], Things.all())


@pytest.mark.parametrize(
    ("line", "meant", "environment"),
    [
        ("run -w out -e dev f.py --env x -d", "run -w out f.py --env x -d", "dev"),
        ("run -d --env=dev -m a.b", "run --detach --follow -m a.b", "dev"),
        ("app logs web -n 5 --env dev", "logs web --tail 5", "dev"),
        ("shell --image debian --cmd ls", "shell debian --command ls", None),
        ("container exec --pty ct-1 ls -e", "exec ct-1 ls -e", None),
    ],
)
def test_modals_command_lines_become_hostctls(line, meant, environment, monkeypatch):
    monkeypatch.setattr(os, "environ", {})
    assert translated(line.split()) == meant.split()
    assert os.environ.get("MODAL_ENVIRONMENT") == environment
