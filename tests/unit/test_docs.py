"""The manual is complete: settings, error codes, commands, options and exit codes are all in it."""

import re
from pathlib import Path

import click
import grimp
import pytest

from hostd.cli import ALIASES, COMMANDS
from hostd.cli.group import CommandGroup, hostctl
from hostd.config import known_keys, load
from hostd.errors import BY_CODE

ROOT = Path(__file__).resolve().parents[2]
CONFIGURATION = (ROOT / "docs/reference/configuration.md").read_text()
ERRORS = (ROOT / "docs/reference/errors.md").read_text()
CLI = "".join(
    (ROOT / f"docs/{page}.md").read_text()
    for page in (
        "guides/when-a-run-goes-wrong",
        "guides/tracing-results",
        "reference/jobs",
        "reference/cli",
    )
)


def rows(text):
    """First cells of all table rows, to their other cells."""
    cells = [
        [cell.strip() for cell in re.split(r"(?<!\\)\|", line)[1:-1]]
        for line in text.splitlines()
        if line.startswith("|")
    ]
    return {first.strip("`"): rest for first, *rest in cells}


def test_every_setting_is_in_the_manual_and_no_other():
    settings = rows(CONFIGURATION.partition("## Settings")[2].partition("\n## ")[0])
    assert [key for key in settings if key not in ("setting", "---")] == known_keys()


@pytest.mark.parametrize("key", known_keys())
def test_manual_gives_the_default_of_every_setting(key):
    value = load(environ={}, path=Path("/dev/null"))
    for part in key.split("."):
        value = getattr(value, part)
    written = rows(CONFIGURATION)[key][0].strip("`")
    shown = str(value).lower() if isinstance(value, bool) else str(value) or '""'
    assert written == shown


@pytest.mark.parametrize("code", BY_CODE)
def test_every_error_code_is_in_the_manual_with_class_and_status(code):
    cls = BY_CODE[code]
    name, status, http, meaning, _ = rows(ERRORS)[code]
    assert (name, status, http) == (f"`{cls.__name__}`", str(cls.exit_status), str(cls.http_status))
    assert meaning


def test_exit_statuses_of_all_errors_are_in_the_manual():
    documented = set(rows(CLI.partition("## Exit codes")[2]))
    assert {str(cls.exit_status) for cls in BY_CODE.values()} <= documented


def every_command():
    root = hostctl()
    context = click.Context(root)
    yield "hostctl", root
    for name in COMMANDS:
        command = root.get_command(context, name)
        assert command is not None
        yield name, command
        if isinstance(command, CommandGroup):
            yield from ((f"{name} {inner}", command.commands[inner]) for inner in command.commands)


def command_index(text):
    """Yield the commands and the options of each row in the index of the commands' page."""
    section = text.partition("| subject | commands |")[2].partition("\n\n")[0]
    for row in section.splitlines()[2:]:
        _, _, commands, options, _ = row.split("|")
        names = []
        for group in commands.split(";"):
            first, *siblings = re.findall(r"`([^`]+)`", group)
            names += [first, *(f"{first.split()[0]} {each}" for each in siblings)]
        yield names, options


def flags_in(text):
    return set(re.findall(r"(?<![\w-])--[a-z][\w-]*", text))


def options_below(command):
    yield from (each for each in command.params if isinstance(each, click.Option))
    for inner in getattr(command, "commands", {}).values():
        yield from options_below(inner)


def mistakes_of_index(text):
    """Return what the index invents and what it omits, by hostctl's own parser."""
    real = dict(every_command())
    everywhere = flags_in(text.partition("| subject |")[0])
    unlisted = {
        name for name, each in real.items() if not (each.hidden or isinstance(each, CommandGroup))
    }
    mistakes = []
    for names, cell in command_index(text):
        unlisted -= set(names)
        mistakes += [f"invents {name}" for name in names if name not in real]
        options = [
            (name, each) for name in names if name in real for each in options_below(real[name])
        ]
        known = {flag for _, each in options for flag in (*each.opts, *each.secondary_opts)}
        mistakes += [f"invents {flag}" for flag in sorted(flags_in(cell) - known)]
        # A row may leave its options to the page that it links to.
        pages = [ROOT / "docs/reference" / page for page in re.findall(r"\]\(([^#)]+)", cell)]
        listed = everywhere.union(flags_in(cell), *(flags_in(page.read_text()) for page in pages))
        for name, each in options:
            if not each.hidden and listed.isdisjoint((*each.opts, *each.secondary_opts)):
                mistakes.append(f"omits {name} {max(each.opts, key=len)}")
    return mistakes + [f"omits {name}" for name in sorted(unlisted)]


def test_the_index_has_exactly_the_commands_and_options_of_the_parser():
    assert mistakes_of_index(CLI) == []


def test_the_options_of_every_command_are_in_the_manual():
    listed = flags_in(CLI)
    options = (each for each in options_below(hostctl()) if not each.hidden)
    assert [each.opts for each in options if listed.isdisjoint(each.opts)] == []


@pytest.mark.parametrize(
    ("old", "new", "mistake"),
    [
        ("`job list`,", "`job list`, `frobnicate`,", "invents job frobnicate"),
        ("`hold`, ", "", "omits job hold"),
        ("`--weight`", "`--weight`, `--budget-day`", "invents --budget-day"),
        ("`--max`, ", "", "omits cloud add --max"),
    ],
)
def test_the_check_of_the_index_finds_a_mistake(old, new, mistake):
    assert mistake in mistakes_of_index(CLI.replace(old, new))


@pytest.mark.parametrize("alias", ["why"])
def test_aliases_that_people_are_told_are_in_the_manual(alias):
    assert f"`{alias}`" in CLI
    assert alias in ALIASES


@pytest.mark.parametrize(
    "path",
    [p.relative_to(ROOT) for p in (*ROOT.glob("*.md"), *ROOT.glob("[dheu]*/**/*.md"))],
    ids=str,
)
def test_links_between_documents_lead_to_a_file_and_a_heading(path):
    text = re.sub(r"(?ms)^```.*?^```", "", (ROOT / path).read_text())
    for target, anchor in re.findall(r"\]\(([^)#\s]*)#?([^)\s]*)\)", text):
        if "://" not in target:
            linked = (ROOT / path).parent / target if target else ROOT / path
            assert linked.exists(), f"{path}: {target}"
            assert not anchor or anchor in anchors_of(linked), f"{path}: {target}#{anchor}"


def anchors_of(path):
    headings = re.findall(r"(?m)^#+ (.*)", path.read_text())
    return {re.sub(r"[^\w -]", "", each.lower()).replace(" ", "-") for each in headings}


def test_the_architecture_s_table_of_imports_is_what_the_code_does():
    graph = grimp.build_graph("hostd", cache_dir=None)
    packages = {path.parent.name for path in ROOT.glob("hostd/*/__init__.py")} - {"model"}
    real = {package: set() for package in packages}
    for module in graph.modules - {"hostd"}:
        if (package := module.split(".")[1]) in packages:
            imported = graph.find_modules_directly_imported_by(module) - {"hostd"}
            real[package] |= {each.split(".")[1] for each in imported} & packages - {package}
    table = re.findall(r"^\| `(\w+)/` \|.*\|(.*)\|$", (ROOT / "ARCHITECTURE.md").read_text(), re.M)
    assert {name: set(re.findall(r"\w+", imports)) for name, imports in table} == real


def commands_of_the_web_ui():
    """What its pages say that does the same, up to the first argument."""
    for source in sorted((ROOT / "ui" / "pages").rglob("*.js")):
        for words in re.findall(r"hostctl((?: [a-z][a-z-]*)+)", source.read_text()):
            yield pytest.param(words.split(), id=f"{source.stem}:{words}")


@pytest.mark.parametrize("words", list(commands_of_the_web_ui()))
def test_commands_that_the_web_ui_names_exist(words):
    command = hostctl()
    for word in words:
        if not isinstance(command, CommandGroup):
            return  # An argument.
        found = command.get_command(click.Context(command), word)
        assert found is not None, f"hostctl {' '.join(words)}"
        command = found
