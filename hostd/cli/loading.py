"""From ``FILE[::NAME]`` to the user's app and the function or entrypoint that is meant.

The file is imported as an ordinary module under its own name, as it will be in containers: code
below ``if __name__ == "__main__":`` does not run. A file in a package is imported as part of it, so
that relative imports work here as they do there. Under the name ``modal`` only a file that has
such imports is.
"""

from __future__ import annotations

import importlib.util
import os
import re
import sys
import traceback
from types import ModuleType
from typing import TYPE_CHECKING, Any, Union

from hostd.cli.user_code import UserCodeError, location, text_of
from hostd.errors import Error, InvalidError
from hostd.sdk.context import is_modal
from hostd.sdk.platform.files import shown_path
from hostd.shared.terminal_text import release_terminal

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hostd.sdk.app import App
    from hostd.sdk.entrypoint import LocalEntrypoint
    from hostd.sdk.function import Function

    Target = Union[LocalEntrypoint[Any, Any], Function[Any, Any, Any]]


def load(ref: str, *, as_module: bool = False) -> tuple[ModuleType, str]:
    """Import the module of a reference; the module, and the name after ``::`` ("" without).

    Raises:
        InvalidError: there is no such file or module.
        UserCodeError: it raised when it was imported.
    """
    release_terminal()  # The user's own code may draw whatever it likes.
    if is_modal():
        from hostd.sdk.as_modal import install

        install()
    place, _, name = ref.partition("::")
    if as_module:
        sys.path.insert(0, os.getcwd())
        return _import(place, None), name
    if not os.path.isfile(place):
        what = "is a directory" if os.path.isdir(place) else "is not there"
        raise InvalidError(
            f"file {place} {what}",
            hint="name it as FILE.py or FILE.py::FUNCTION;"
            " hostctl submit --wait COMMAND runs a command",
        )
    if not place.endswith(".py"):
        raise InvalidError(f"file {place} is not a Python file: its name does not end with .py")
    root, module_name = _module_of(os.path.abspath(place))
    _check_name(place, module_name)
    folders = [os.path.dirname(os.path.abspath(place)), os.getcwd()]
    if is_modal():
        sys.path[:0] = dict.fromkeys([root, *folders])
    else:  # Behind the installed packages, which programs written for hostd expect to get.
        sys.path[:] = [root, *sys.path, *(each for each in folders if each != root)]
    return _import(module_name, None if "." in module_name else os.path.abspath(place)), name


def find(module: ModuleType, name: str) -> Target:
    """The function or entrypoint that is meant.

    Raises:
        InvalidError: there is none of this name, or no name was given and there are several.
    """
    targets = _targets(module)
    if not name:
        return _only(module, targets)
    named = {**_by_variable(module), **targets}
    if name in named:
        return named[name]
    if below := {key: each for key, each in named.items() if key.startswith(f"{name}.")}:
        return _only(module, below)  # It names an app or a class.
    raise InvalidError(f"{_file(module)} has no function {name}", hint=_choices(targets))


def chosen_apps(module: ModuleType, name: str) -> list[App]:
    """The app in this variable or of this name; without one all, as ``modal`` the one in ``app``.

    Raises:
        InvalidError: there is none.
    """
    apps = apps_of(module)
    held = getattr(module, name or "app", None)
    chosen = [app for app in apps if app is held] or [app for app in apps if app.name == name]
    if name and not chosen:
        names = ", ".join(key for key, value in vars(module).items() if _is_among(value, apps))
        raise InvalidError(f"{_file(module)} has no app {name}", hint=f"it has {names}")
    return chosen if chosen and (name or is_modal()) else apps


def _is_among(value: object, others: Iterable[object]) -> bool:
    return any(value is other for other in others)


def is_plain_script(ref: str) -> bool:
    """Whether a file is written to be run by Python itself: it defines and imports no app."""
    import ast

    try:
        with open(ref, "rb") as file:
            source = file.read()
        if re.search(rb"^@.*\.(function|cls|server|local_entrypoint)\(", source, re.MULTILINE):
            return False
        statements = ast.parse(source).body
    except (OSError, SyntaxError, ValueError):
        return False
    guards = [s for s in statements if isinstance(s, ast.If) and "__name__" in ast.unparse(s.test)]
    text = "\n".join(ast.unparse(each) for each in statements if each not in guards)
    if re.search(r"\.(function|cls|server|local_entrypoint|include)\(", text):
        return False
    return bool(guards) or not re.search(r"import .*app|import \*|^app = (?!.*App\b)", text, re.M)


def apps_of(module: ModuleType) -> list[App]:
    """The apps that a module has, each once.

    Raises:
        InvalidError: there is none.
    """
    from hostd.sdk.app import App

    apps = {id(value): value for value in vars(module).values() if isinstance(value, App)}
    if not apps:
        raise InvalidError(
            f"{_file(module)} has no app",
            hint='app = hostd.App("name") at its top level makes one;'
            f" hostctl submit --wait {_file(module)} runs a plain script as a job",
        )
    return list(apps.values())


def _module_of(path: str) -> tuple[str, str]:
    """The directory to import from and the dotted name; packages are followed upwards."""
    folder, names = os.path.dirname(path), [os.path.splitext(os.path.basename(path))[0]]
    if is_modal():
        with open(path, "rb") as file:
            if not re.search(rb"^\s*from\s+\.", file.read(), re.MULTILINE):
                return folder, names[0]
    while os.path.isfile(os.path.join(folder, "__init__.py")) and os.path.dirname(folder) != folder:
        names.insert(0, os.path.basename(folder))
        folder = os.path.dirname(folder)
    if names[-1] == "__init__" and len(names) > 1:
        names.pop()
    return folder, ".".join(names)


def _check_name(place: str, module_name: str) -> None:
    top = module_name.partition(".")[0]
    if top in getattr(sys, "stdlib_module_names", ()) or top in ("hostd", "click", "cloudpickle"):
        raise InvalidError(
            f"file {place} has the name of the module {top}, which it would hide",
            hint="give it another name",
        )


def _import(module_name: str, path: str | None) -> ModuleType:
    """Import by name, or from a file whose name need not be an identifier."""
    try:
        if path is None:
            return importlib.import_module(module_name)
        spec = importlib.util.spec_from_file_location(module_name, path)
        assert spec is not None
        assert spec.loader is not None
        module = importlib.util.module_from_spec(spec)
        sys.modules[module_name] = module
        spec.loader.exec_module(module)
    except SyntaxError as error:
        lines = traceback.format_exception_only(SyntaxError, error)
        raise UserCodeError("".join(lines), 2) from None
    except Error as error:
        place = location(error)
        error.text = f"{place}: {error.text}" if place else error.text
        raise
    except ModuleNotFoundError as error:
        if error.name == module_name:
            raise InvalidError(f"module {module_name} cannot be found") from None
        if error.name == "modal":
            hint = "hint: --modal makes that name mean hostd; hostctl modal install does for good\n"
            raise UserCodeError(text_of(error) + hint, 1) from None
        raise UserCodeError(text_of(error), 1) from None
    except Exception as error:  # noqa: BLE001 - the user's code may raise anything
        raise UserCodeError(text_of(error), 1) from None
    return module


def _targets(module: ModuleType) -> dict[str, Target]:
    """Entrypoints and functions by name; with several apps also by ``app.name``."""
    apps = apps_of(module)
    found: dict[str, Target] = {}
    for app in apps:
        for name, target in _targets_of(app).items():
            found.setdefault(name, target)
            if len(apps) > 1 and app.name:
                found[f"{app.name}.{name}"] = target
    return found


def _targets_of(app: App) -> dict[str, Target]:
    named: dict[str, Target] = {**app.registered_entrypoints}
    for name, function in app.registered_functions.items():
        named.update(_methods(function) if "is_class" in function.fields else {name: function})
    return named


def _by_variable(module: ModuleType) -> dict[str, Target]:
    """The same by the module's variables, as Modal names them: ``app.function``, ``function``."""
    found: dict[str, Target] = {}
    for app in apps_of(module):
        targets = _targets_of(app)
        for key, value in vars(module).items():
            if value is app:
                found.update({f"{key}.{name}": each for name, each in targets.items()})
            elif _is_among(value, targets.values()):
                found[key] = value
    return found


def _methods(service: Function[Any, Any, Any]) -> dict[str, Target]:
    """The methods of a class, on an object without parameters; flags give those later."""
    from hostd.sdk.cls import Cls, Obj
    from hostd.sdk.service import parameters_of

    user_class: Any = service.get_raw_f()
    cls = Cls(user_class, service)
    try:
        made = Obj(cls, {}) if parameters_of(user_class) else cls()
    except InvalidError:  # Its own constructor needs arguments.
        return {}
    methods: Any = service.fields["methods"]
    return {f"{service.name}.{each['name']}": made.method(each["name"]) for each in methods}


def is_web(target: Target) -> bool:
    """Whether it answers HTTP requests instead of calls."""
    from hostd.sdk.function import Function
    from hostd.sdk.marks import own_notes

    return isinstance(target, Function) and "web" in own_notes(target.get_raw_f())


def _only(module: ModuleType, targets: dict[str, Target]) -> Target:
    from hostd.sdk.entrypoint import LocalEntrypoint, class_parameters

    unique = list({id(target): target for target in targets.values()}.values())
    entrypoints = [target for target in unique if isinstance(target, LocalEntrypoint)]
    candidates = entrypoints or unique
    preferences: list[Callable[[Target], bool]] = [
        lambda target: not any(each.is_required for each in class_parameters(target)),
        lambda target: target.name == "main" or not is_web(target),
        lambda target: target.name == "main" or target.__module__ == module.__name__,
    ]
    for is_preferred in preferences:
        candidates = list(filter(is_preferred, candidates)) or candidates
    if len(candidates) == 1:
        return candidates[0]
    named_main = [target for target in candidates if target.name == "main"]
    if len(named_main) == 1:
        return named_main[0]
    if not candidates:
        raise InvalidError(
            f"{_file(module)} has an app without functions", hint="decorate one: @app.function()"
        )
    if all(is_web(target) for target in candidates):
        return candidates[0]  # The whole app is served, whichever is meant.
    raise InvalidError(f"{_file(module)} has several functions", hint=_choices(targets))


def _choices(targets: dict[str, Target]) -> str:
    return f"it has {', '.join(sorted(targets)) or 'none'}"


def _file(module: ModuleType) -> str:
    return shown_path(module.__file__) if module.__file__ else module.__name__
