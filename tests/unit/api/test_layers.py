"""The border between api/ and control/, where an import contract cannot see it."""

import ast
import re
from pathlib import Path

import hostd

PACKAGE = Path(hostd.__file__).parent


def nodes_of(folder):
    found = [
        (f"{path.relative_to(PACKAGE)}:{node.lineno}", node)
        for path in (PACKAGE / folder).rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Attribute | ast.Import | ast.ImportFrom)
    ]
    assert found
    return found


def test_api_proposes_nothing():
    writes = ("propose", "propose_once")
    assert [at for at, node in nodes_of("api") if getattr(node, "attr", "") in writes] == []


def test_control_uses_aiohttp_as_a_client_only():
    def names(node):
        if isinstance(node, ast.Attribute):
            return [ast.unparse(node)]
        module = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
        return [module + each.name for each in node.names]

    used = [(at, name) for at, node in nodes_of("control") for name in names(node)]
    assert [at for at, name in used if name.startswith("aiohttp.web")] == []


def test_only_the_access_checks_reach_their_parts_through_the_request():
    users = {
        path.relative_to(PACKAGE).parent.as_posix()
        for path in PACKAGE.rglob("*.py")
        if "auth_parts(" in path.read_text()
    }
    assert users == {"api/auth"}


def test_the_design_of_control_lists_the_loops_that_a_leader_runs():
    functions = ast.parse((PACKAGE / "running.py").read_text()).body
    [loops] = [each for each in functions if getattr(each, "name", "") == "_leader_loops"]
    running = [
        ast.unparse(each.args[0] if isinstance(each, ast.Call) else each).partition("(")[0]
        for each in loops.body[-1].value.elts
    ]
    section = (PACKAGE / "control/DESIGN.md").read_text().split("## Loops")[1].split("\n## ")[0]
    cells = re.findall(r"^\| (`.*?) \|", section, re.MULTILINE)
    listed = [name for cell in cells for name in re.findall(r"`(.*?)`", cell)]
    assert sorted(listed) == sorted(".".join(name.split(".")[-2:]) for name in running)
