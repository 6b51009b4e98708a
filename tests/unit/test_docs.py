"""The links between documents, the architecture's table of imports, and the web UI's commands."""

import re
from pathlib import Path

import click
import grimp
import pytest

from hostd.cli.group import CommandGroup, hostctl

ROOT = Path(__file__).resolve().parents[2]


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
    packages = {path.parent.name for path in ROOT.glob("hostd/*/__init__.py")} - {
        "model",
        "shared",
        "linux",
    }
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
