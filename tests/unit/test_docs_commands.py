"""Every command that the manual shows exists, with each of its options."""

import re
import shlex
from itertools import takewhile
from pathlib import Path

import click
import pytest

from hostd import daemon
from hostd.cli.group import CommandGroup, hostctl
from hostd.cli.settings import Settings
from hostd.shared import manual
from tests.support.manual_examples import blocks_of, pages_of

FILE_TYPES = (click.Path, click.File)
ROOT = Path(__file__).resolve().parents[2]
PAGES = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *sorted(ROOT.glob("docs/**/*.md"))]


def shown_commands(text, program):
    """Yield the words after the program's name, in code blocks and in code within sentences."""
    fenced = re.findall(r"(?ms)^ *```(\w*)\n(.*?)^ *```", text)
    blocks = [code for language, code in fenced if language in ("sh", "console", "bash", "")]
    prose = re.sub(r"(?ms)^ *```.*?^ *```", "", text)
    lines = "\n".join(blocks).replace("\\\n", " ").splitlines()
    for code in (*lines, *re.findall(r"`([^`]+)`", prose)):
        code = re.sub(r"""'[^']*'|"[^"]*"| #.*""", " TEXT ", code)
        for rest in re.findall(rf"(?:^|[$(|;&] ?|sudo )\s*{program} ([^|;&)]*)", code):
            yield rest.split()


def options_of(command):
    context = click.Context(command)
    params = (each for each in command.get_params(context) if isinstance(each, click.Option))
    return {name: each for each in params for name in (*each.opts, *each.secondary_opts)}


def mistake_in(words):
    """Return the first word that hostctl would not know."""
    root = command = hostctl()
    left = iter(words)
    for word in left:
        word = word.strip("[]\\")
        if word == "--":
            break
        if re.match(r"--?[a-z]", word):
            name = word.partition("=")[0] if word.startswith("--") else word[:2]
            option = {**options_of(root), **options_of(command)}.get(name)
            if option is None and name not in ("-h", "--help"):
                return word
            if option is not None and not (option.is_flag or option.count) and name == word:
                next(left, None)
        elif isinstance(command, CommandGroup):
            if word == "help" or not re.fullmatch(r"[a-z][a-z-]*", word):
                break  # A placeholder, or the word that stands for --help.
            if (command := command.get_command(click.Context(command), word)) is None:
                return word
        elif command.context_settings.get("allow_interspersed_args") is False:
            break  # What follows belongs to the user's program.
    return None


def mistake_for_daemon(words):
    """Return the first word that the program hostd would not know."""
    parser = daemon._parser(words[0] if words else "")
    if words and not words[0].startswith("-"):
        (commands,) = parser._subparsers._group_actions
        if (parser := commands.choices.get(words[0])) is None:
            return words[0]
    flags = (word.strip("[]").partition("=")[0] for word in words)
    known = parser._option_string_actions
    return next((each for each in flags if each.startswith("--") and each not in known), None)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_the_commands_of_a_page_exist(page):
    text = page.read_text()
    wrong = [each for each in shown_commands(text, "hostctl") if mistake_in(each)]
    assert [(" ".join(each), mistake_in(each)) for each in wrong] == []
    targets = re.findall(r"(?m)^([a-z-]+):", (ROOT / "Makefile").read_text())
    assert {each[0] for each in shown_commands(text, "make") if each} <= {*targets}
    assert [each for each in shown_commands(text, "hostd") if mistake_for_daemon(each)] == []


def test_the_check_finds_a_wrong_command_or_flag_of_the_daemon():
    assert mistake_for_daemon(["machine"]) == "machine"
    assert mistake_for_daemon(["join", "ADDRESS", "--json"]) == "--json"


@pytest.mark.parametrize(
    ("text", "mistake"),
    [
        ("`hostctl job lst`", "lst"),
        ("```sh\nsudo hostctl --json submit --gpus 1 --gpuz 2 x\n```", "--gpuz"),
        ("`hostctl submit --gpus 1 train.py --epochs 3`", None),
    ],
)
def test_the_check_finds_a_wrong_command(text, mistake):
    assert [mistake_in(each) for each in shown_commands(text, "hostctl")] == [mistake]


def test_the_index_lists_every_page_and_no_link_leaves_the_manual():
    for page in manual.pages():
        folder = "internals/" if page.startswith("internals/") else ""
        link = f"]({page.removeprefix(folder)}.md)"
        assert page == f"{folder}index" or link in manual.text_of(f"{folder}index"), page
    for name, path in manual.files().items():
        for target in re.findall(r"\]\(([^)#:\s]+)[)#]", path.read_text() if ".md" in name else ""):
            assert (path.parent / target).resolve() in manual.files().values(), (name, target)


def parse(words):
    """Let hostctl's own parser read a command line, without running the command."""
    context = hostctl().make_context("hostctl", words, obj=Settings())
    while isinstance(context.command, click.Group):
        words = [*context._protected_args, *context.args]
        if not words:
            return
        name, command, rest = context.command.resolve_command(context, words)
        context = command.make_context(name, rest, parent=context)


def refusals_in(code):
    """Yield what the parser says against the lines of a shell block that call hostctl."""
    for line in code.replace("\\\n", " ").splitlines():
        if found := re.match(r"\s*(?:sudo )?hostctl (.*)", line):
            lexer = shlex.shlex(found[1], posix=True, punctuation_chars=True)
            lexer.whitespace_split = True
            try:
                parse(list(takewhile(lambda word: word not in ("|", ">", ">>", "&&", ";"), lexer)))
            except click.UsageError as error:
                # The reader's files are not here.
                if not isinstance(getattr(error, "param", None) and error.param.type, FILE_TYPES):
                    yield f"{line}: {error.format_message()}"


@pytest.mark.parametrize("page", [*pages_of("use"), *pages_of("admin")])
def test_the_parser_accepts_each_example_also_if_no_test_runs_it(page):
    blocks = [each for each in blocks_of(page) if each.is_shell]
    assert [each.code for each in blocks if each.not_run_because == ""] == [], "give a reason"
    assert [refusal for each in blocks for refusal in refusals_in(each.code)] == []


@pytest.mark.parametrize(
    "line", ["hostctl host drain", "hostctl host drain a b", "hostctl user add a --role boss # c"]
)
def test_the_parser_refuses_a_wrong_example(line):
    assert len(list(refusals_in(line))) == 1
