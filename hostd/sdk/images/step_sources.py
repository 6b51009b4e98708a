"""Finds the repositories and the addresses of files from which a step of an image installs."""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

from hostd.errors import InvalidError
from hostd.sdk.local_files import LocalCopy
from hostd.sdk.projects.steps import ProjectStep
from hostd.shared import package_sources
from hostd.shared.package_sources import Source, optional

if TYPE_CHECKING:
    from hostd.sdk.image import StepRecord
    from hostd.sdk.source import Entry

_PIP = ["python3", "-m", "pip", "install"]
_INSTALLS = re.compile(r"\b(?:pip3? +install|uv +(?:add|sync)|poetry +(?:add|install))\b")
_INCLUDE = re.compile(r"(?m)(?:^|\s)(?:-[rc]\s*|--(?:requirement|constraint)[=\s]+)([^\s:]+)(?!\S)")
_PACKAGE_FILES = ("pyproject.toml", "setup.py", "setup.cfg")
_FIND_LINKS = re.compile(r"""find.links|(?:^|\s)-f\b|format *= *["']flat""", re.MULTILINE)
_TEXT_BYTES_MAX = 64 << 20


def is_installer(step: StepRecord) -> bool:
    """Return whether a step installs Python packages, which may take long."""
    if isinstance(step, dict):
        words: Any = step.get("args") or []
        return words[:4] == _PIP or _INSTALLS.search(str(step.get("command"))) is not None
    return isinstance(step, ProjectStep)


def of_command(step: Mapping[str, Any], earlier: Sequence[StepRecord]) -> list[Source]:
    """Return the sources of a ``run`` step, which may read the files that earlier steps copy."""

    def copied() -> dict[str, Entry]:
        copies = [each for each in earlier if isinstance(each, LocalCopy)]
        return {entry.remote: entry for each in copies for entry in each.entries()}

    workdirs = [e["path"] for e in earlier if isinstance(e, dict) and e["op"] == "workdir"]
    reader = _Reader(copied, posixpath.join("/", *map(str, workdirs)))
    command = step.get("command") or ""
    title = command.partition("\n")[0]
    if (step.get("args") or [])[:4] == _PIP:
        reader.arguments(step["args"][4:])
    elif title.startswith("#: uv pip install "):
        reader.arguments(shlex.split(title)[4:])
    elif title.startswith("#: uv sync "):
        reader.package("/.uv")
        reader.lock("/.uv/uv.lock")
    elif title.startswith("cd /.poetry && "):
        reader.package("/.poetry")
        reader.lock("/.poetry/poetry.lock")
    elif title.startswith("#: micromamba install --file "):
        reader.file(title.split()[4])
    elif _INSTALLS.search(command) and not title.startswith("#: "):
        reader.commands(command)
    return reader.sources()


def of_project(step: ProjectStep) -> tuple[list[Source], list[str]]:
    """Return the sources of a project's step, and the local packages among which it chooses."""
    plan, tool = step.plan, step.plan["tool"]
    reader = _Reader(lambda: step.sources.entries, plan.get("directory", "."))
    if tool == "setup":
        reader.commands(plan["command"])
        return reader.sources(), []
    if tool == "pip" and plan.get("is_lenient"):  # It installs no dependencies.
        return [], []
    file = reader.path(plan.get("file", ""))
    reader.arguments(plan.get("arguments", ()) if tool != "uv" else ())
    if tool in ("script", "conda", "pixi"):
        reader.file(file)
    if tool in ("uv", "poetry", "pixi") or plan.get("package", "none") != "none":
        reader.package(reader.path("."))
    if tool in ("uv", "poetry"):
        reader.package(posixpath.dirname(file) or ".")
    reader.own_packages(plan.get("own", {}))
    locks = {"script": f"{file}.lock", "pixi": reader.path("pixi.lock"), "uv": file, "poetry": file}
    if tool in locks:
        reader.lock(locks[tool])
    return reader.sources(), reader.offered()


class _Reader:
    """Collects the sources in the files that one step reads."""

    def __init__(self, entries: Callable[[], Mapping[str, Entry]], directory: str) -> None:
        self._list_entries, self._directory = entries, directory
        self._found: list[Source] = []
        self._texts: dict[str, str] = {}
        self._words: list[str] = []
        self._lock = ""

    @cached_property
    def _entries(self) -> Mapping[str, Entry]:
        return self._list_entries()

    def path(self, name: str, start: str | None = None) -> str:
        return posixpath.normpath(posixpath.join(self._directory if start is None else start, name))

    def sources(self) -> list[Source]:
        """Return each source once, as a required one if any place requires it."""
        found = self._found + optional(self._of_wheels())
        if self._lock:
            found = package_sources.under_lock(found, self._lock)
        by_name = {}
        for each in sorted(found, key=lambda each: (each.is_required, repr(each))):
            by_name[each.address, each.revision, each.subdirectory] = each
        return sorted(by_name.values(), key=repr)

    def offered(self) -> list[str]:
        """Return the project's wheels and archives, if the step looks for some in a directory."""
        if not _FIND_LINKS.search(self._all_text()):
            return []
        return sorted(filter(package_sources.PACKAGE_FILE.search, self._entries))

    def _all_text(self) -> str:
        return "\n".join([*self._words, *self._texts.values()])

    def _of_wheels(self) -> list[Source]:
        text = self._all_text()
        if ".whl" not in text and not _FIND_LINKS.search(text):
            return []
        from hostd.runner.pins.declared import in_wheel

        wheels = [each.local for path, each in self._entries.items() if path.endswith(".whl")]
        return [source for each in wheels for source in in_wheel(each)]

    def _text(self, path: str) -> str:
        """Return the text of a file. The installer explains one that is missing or malformed."""
        from hostd.sdk.text_files import read_text

        entry = self._entries.get(path)
        if entry is not None and entry.kind == "symlink":
            entry = self._entries.get(self.path(entry.target or "", posixpath.dirname(path)))
        if entry is None or entry.kind != "file":
            return ""
        if entry.data is not None:
            return entry.data.decode(errors="replace")
        with suppress(OSError, InvalidError):
            if Path(entry.local).stat().st_size < _TEXT_BYTES_MAX:
                return read_text(entry.local)
        return ""

    def _add(self, sources: Iterable[Source], *, is_required: bool) -> None:
        self._found += sources if is_required else optional(sources)

    def arguments(self, words: Sequence[str]) -> None:
        """Read the arguments of ``pip install``."""
        self._words += words
        self._found += package_sources.in_arguments(words)
        for name in _INCLUDE.findall(" ".join(words)):
            self.file(self.path(name))
        self._local_packages(words, is_required=True)

    def _local_packages(self, words: Iterable[str], *, is_required: bool) -> None:
        for word in words:
            if found := re.fullmatch(r"(?:-e\s*)?(\.|[./][^\[\s]*)(?:\[.*])?", word.strip()):
                self.package(self.path(found[1]), is_required=is_required)

    def commands(self, text: str) -> None:
        """Read a shell's commands, and the lists and scripts that they name."""
        self._found += [each for each in package_sources.in_commands(text) if "$" not in repr(each)]
        entered = [self.path(each) for each in re.findall(r"\bcd +([\w./-]+)", text)]
        for start in (self._directory, *entered):
            for name in re.findall(r"[\w./-]+\.sh\b", text):
                self.file(self.path(name, start), is_required=False)
            if not _INSTALLS.search(text):
                continue
            for name in _INCLUDE.findall(text):
                self.file(self.path(name, start), is_required=False)
            for name in re.findall(r"""(?<=[\s"'])(?:\.|[./][\w./-]+)(?=[\s"'\[;]|$)""", text):
                self.package(self.path(name, start), is_required=False)
            if re.search(r"\b(?:uv +sync|poetry +install)\b", text):
                self.package(self.path(".", start), is_required=False)
                self.lock(self.path("uv.lock" if "uv " in text else "poetry.lock", start))

    def package(self, directory: str, *, is_required: bool = True) -> None:
        """Read the files that describe a package."""
        for name in _PACKAGE_FILES:
            self.file(self.path(name, directory), is_required=is_required)

    def own_packages(self, directories: Mapping[str, str]) -> None:
        """Read those of the user's own packages that the files so far name, and so on."""
        pending = dict(directories)
        while pending:
            text = re.sub(r"[-_.]+", "-", self._all_text()).lower()
            named = [name for name, at in pending.items() if name in text or f"/{at}" in text]
            if not named:
                return
            for name in named:
                self.package(pending.pop(name), is_required=False)

    def lock(self, path: str) -> None:
        """Read a lock, which pins the sources that it has."""
        self._lock += self._text(path)

    def file(self, path: str, *, is_required: bool = True) -> None:
        """Read a file of any of the formats, and the lists that it includes."""
        if path in self._texts or not (text := self._text(path)):
            return
        self._texts[path] = text
        name, beside = posixpath.basename(path), posixpath.dirname(path)
        if name.endswith(".sh"):
            self.commands(text)
        elif name.startswith("pylock.") or name.endswith("-lock.yml"):
            self.lock(path)
        elif name.endswith((".toml", ".py", ".cfg")):
            self._add(_declared(name, text), is_required=is_required)
            # A build backend may take the dependencies from such a list.
            for each in package_sources.lists_named_in(text):
                if "requirements" in each:
                    self.file(self.path(each, beside), is_required=False)
                elif name in _PACKAGE_FILES:
                    self._found += package_sources.in_possible_list(
                        self._text(self.path(each, beside))
                    )
        elif "@EXPLICIT" not in text:
            lines = _pip_lines(path, text) if name.endswith((".yml", ".yaml")) else text
            self._add(package_sources.in_list(lines), is_required=is_required)
            lines = re.sub(r"(?m)(^|[ \t])#.*", "", lines)
            for each in _INCLUDE.findall(lines):
                self.file(self.path(each.strip("'\""), beside), is_required=is_required)
            self._local_packages(lines.splitlines(), is_required=False)


def _pip_lines(path: str, text: str) -> str:
    from hostd.sdk.projects import environment_files

    with suppress(InvalidError):
        entries = environment_files.dependencies(text, path)
        return "\n".join(each.text for each in entries if each.is_for_pip)
    return ""


def _declared(name: str, text: str) -> list[Source]:
    """Return the sources in a file that describes a package, or in a script's inline metadata."""
    if "://" not in text and "git@" not in text:
        return []
    if name in ("setup.py", "setup.cfg"):
        return package_sources.in_program(text)
    from hostd.sdk.projects.finding import inline_metadata
    from hostd.sdk.source import parse_toml

    with suppress(InvalidError):
        document = parse_toml(text if name.endswith(".toml") else inline_metadata(text), name)
        return package_sources.in_document(document)
    return []
