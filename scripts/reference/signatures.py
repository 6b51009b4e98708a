"""The SDK's public classes and functions, with their signatures and docstrings.

The signatures come from the source, because decorators such as ``both`` hide them at run time.
"""

from __future__ import annotations

import ast
import copy
import inspect
import re
import textwrap
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from types import ModuleType

import hostd
from hostd.sdk import objects, sandbox_files, sandbox_process, volumes
from scripts.reference.markdown import blocks, code_block, prose

Function = ast.FunctionDef | ast.AsyncFunctionDef
RETURNED = (
    objects.ObjectManager,
    sandbox_files.FileInfo,
    sandbox_files.SandboxFilesystem,
    sandbox_process.ContainerProcess,
    sandbox_process.StreamReader,
    sandbox_process.StreamWriter,
    volumes.FileEntry,
)
"""Programs get objects of these classes from methods, and ``hostd`` does not export them."""
INTERNAL = {"id_in", "may_prune", "mount_record", "suffix", "wait_steps"}
"""The SDK's modules call these members of each other's classes. They are not for programs."""
MADE_BY_HOSTD = {
    *(each.__name__ for each in RETURNED),
    *("Cls", "Cluster", "Dict", "Function", "FunctionCall", "Image", "Job", "LocalEntrypoint"),
    *("Probe", "Proxy", "Queue", "Sandbox", "SandboxSnapshot", "Secret", "Server", "Volume"),
}
"""Programs get these objects from decorators and methods, and do not call their constructors."""
WIDTH = 100


def lists() -> dict[str, str]:
    """Return the page's lists by the names of their regions."""
    classes: dict[str, type] = {each.__name__: each for each in RETURNED}
    functions = {}
    for name, home in hostd._HOMES.items():
        if inspect.isclass(exported := getattr(hostd, name)):
            classes[name] = exported
        else:
            functions[name] = _definition(import_module(home), name)
    names = sorted(classes, key=str.lower)
    index = ", ".join(f"[`{name}`](#{name.lower()})" for name in names)
    parts = [f"Classes: {index}.", "## Functions and decorators"]
    for name, node in sorted(functions.items()):
        assert isinstance(node, Function)
        parts += [f"### hostd.{name}", *_function(f"hostd.{name}", node, is_bound=False)]
    parts += [part for name in names for part in _class(name, classes[name])]
    return {"signatures": blocks(parts)}


@cache
def _tree(module: ModuleType) -> ast.Module:
    return ast.parse(inspect.getsource(module))


def _definition(module: ModuleType, name: str) -> Function | ast.ClassDef:
    """Return the last definition of a name, which follows its overloads."""
    nodes = (each for each in _tree(module).body if isinstance(each, Function | ast.ClassDef))
    return [each for each in nodes if each.name == name][-1]


def _bodies(cls: type) -> Iterator[tuple[ModuleType, ast.ClassDef]]:
    """Yield the definitions of the class's own bases, and last that of the class."""
    for each in reversed(cls.__mro__):
        if each.__module__.startswith("hostd.") and each.__name__ != "Generic":
            module = import_module(each.__module__)
            node = _definition(module, each.__name__)
            assert isinstance(node, ast.ClassDef)
            yield module, node


def _methods(cls: type) -> dict[str, Function]:
    methods = {}
    for module, body in _bodies(cls):
        for node in ast.walk(body):
            if isinstance(node, Function) and _is_method(node, body) and not _is_setter(node):
                methods[node.name] = _with_values(node, module)
            elif isinstance(node, ast.AnnAssign):
                methods |= _callable_attribute(node, module)
    return methods


def _callable_attribute(node: ast.AnnAssign, module: ModuleType) -> dict[str, Function]:
    """Present a callable attribute, such as ``self.map: Map[R] = Map(self)``, as a method."""
    if not (isinstance(node.target, ast.Attribute) and isinstance(node.value, ast.Call)):
        return {}
    kind = getattr(module, ast.unparse(node.value.func), None)
    if not inspect.isclass(kind) or (call := _methods(kind).get("__call__")) is None:
        return {}
    call.body = [ast.Expr(ast.Constant(inspect.getdoc(kind)))]
    return {node.target.attr: call}


def _with_values(node: Function, module: ModuleType) -> Function:
    """Return a copy in which the defaults that name a constant number show that number."""
    node = copy.deepcopy(node)
    for defaults in (node.args.defaults, node.args.kw_defaults):
        for at, default in enumerate(defaults):
            value = getattr(module, default.id, None) if isinstance(default, ast.Name) else None
            if isinstance(value, int | float):
                defaults[at] = ast.Constant(value)
    return node


def _class(name: str, cls: type) -> Iterator[str]:
    *_, (_, definition) = _bodies(cls)
    methods = _methods(cls)
    yield f"## {name}"
    yield from _docstring(definition)
    if "__init__" not in methods:
        if fields := [ast.unparse(each) for each in definition.body if _is_field(each)]:
            yield code_block("\n".join(fields), "python")
    elif name not in MADE_BY_HOSTD:
        yield from _function(name, methods["__init__"], is_bound=True)
    for member, node in sorted(methods.items()):
        if not member.startswith("_") and member not in INTERNAL:
            yield f"### {name}.{member}"
            is_static = any("static" in each for each in _decorators(node))
            yield from _function(f"{name}.{member}", node, is_bound=not is_static)


def _is_method(node: Function, owner: ast.ClassDef) -> bool:
    conditions = (each for each in owner.body if isinstance(each, ast.If))
    return node in owner.body or any(node in each.body + each.orelse for each in conditions)


def _is_setter(node: Function) -> bool:
    return any(each.endswith(".setter") for each in _decorators(node))


def _is_field(node: ast.stmt) -> bool:
    return isinstance(node, ast.AnnAssign | ast.Assign) and not ast.unparse(node).startswith("_")


def _decorators(node: Function) -> list[str]:
    return [ast.unparse(each) for each in node.decorator_list]


def _function(name: str, node: Function, *, is_bound: bool) -> Iterator[str]:
    returned = _returned(node)
    if "property" in _decorators(node):
        signature = f"{name}: {returned}"
    else:
        parameters = list(_parameters(node.args))[is_bound:]
        arrow = f" -> {returned}" if returned and node.name != "__init__" else ""
        signature = f"{name}({', '.join(parameters)}){arrow}"
        if len(signature) > WIDTH:
            signature = (
                f"{name}(\n" + "".join(f"    {each},\n" for each in parameters) + f"){arrow}"
            )
    yield code_block(signature, "python")
    yield from _docstring(node)


def _returned(node: Function) -> str:
    """Return the type that a caller gets: the result, for a method that is a generator of steps."""
    annotation = ast.unparse(node.returns) if node.returns else ""
    return re.sub(r"^Steps\[(.*)\]$", r"\1", annotation)


def _parameters(arguments: ast.arguments) -> Iterator[str]:
    positional = [*arguments.posonlyargs, *arguments.args]
    required: list[ast.expr | None] = [None] * (len(positional) - len(arguments.defaults))
    for each, default in zip(positional, [*required, *arguments.defaults], strict=True):
        if not each.arg.startswith("_"):
            yield _parameter(each, default)
        if each in arguments.posonlyargs[-1:]:
            yield "/"
    if arguments.vararg:
        yield f"*{ast.unparse(arguments.vararg)}"
    elif arguments.kwonlyargs:
        yield "*"
    for each, default in zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True):
        if not each.arg.startswith("_"):
            yield _parameter(each, default)
    if arguments.kwarg:
        yield f"**{ast.unparse(arguments.kwarg)}"


def _parameter(parameter: ast.arg, default: ast.expr | None) -> str:
    return ast.unparse(parameter) + (f" = {ast.unparse(default)}" if default else "")


def _docstring(node: Function | ast.ClassDef) -> Iterator[str]:
    for paragraph in (ast.get_docstring(node) or "").split("\n\n"):
        head, _, rest = paragraph.partition("\n")
        if head in ("Args:", "Raises:", "Returns:", "Yields:"):
            items = re.split(r"\n(?=\S)", textwrap.dedent(rest))
            yield head.replace("Args", "Arguments")
            yield "\n".join("- " + prose(re.sub(r"^(\w+):", r"`\1`:", each)) for each in items)
        elif paragraph.startswith(" "):
            yield code_block(textwrap.dedent(paragraph))
        else:
            yield prose(paragraph)
