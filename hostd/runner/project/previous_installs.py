"""Lets uv begin from the large packages that an earlier step has installed (``build/WHEELS.md``).

uv makes a link for every file of a wheel, and the daemon then replaces nearly all of them by the
wheel store's files. An *install record* has the rest of what uv has written for one wheel: its
``*.dist-info``, scripts and data. A step that restores the record need not have uv link the wheel.

The records never decide what is installed. A dry run of the step's own command does, before any
record is restored, and the real run must then agree with it.
"""

from __future__ import annotations

import contextlib
import csv
import glob
import hashlib
import marshal
import os
import re
import shutil
import stat
import subprocess
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Callable, Collection, Iterable, Iterator, NamedTuple, Sequence

from hostd.runner import wheel_step
from hostd.runner.project import tool_versions
from hostd.runner.project.locks import normalized

if TYPE_CHECKING:
    from hostd.runner.project.step import Step

FILES_MIN = 100
"""uv links a smaller wheel about as fast as its record is restored."""
RECORD_BYTES_MAX = 32 << 20
CONTEXTS_MAX = 8
"""A cache keeps the records of this many contexts, and drops those that were used longest ago."""
_CHANGE = re.compile(r"(?m)^ ([-+~]) ([\w.-]+)(?:==(\S+)$)?")
_CACHED = re.compile(r"(?m)^DEBUG Registry requirement already cached: ([\w.-]+)==(\S+)$")
_ABI = re.compile(r"(?m)^Tag: \w+-(\w+)-")
_INDEXES = ("pypi", "index/*")
_NO_PACKAGE = "hostd-installs-no-package"
_DESCRIBE_PYTHON = "import site; print(*site.getsitepackages(), sep='\\n')"


class NotAsFreshError(Exception):
    """The result may differ from that of a step without records, so such a step must run."""


class _Change(NamedTuple):
    """A line of uv's summary."""

    sign: str
    name: str
    version: str
    """It is empty for a package from a path or an address."""


class _File(NamedTuple):
    """A file, link or directory of an install record."""

    path: str
    mode: int
    content: bytes
    """For a link, this is its target."""


class _Record(NamedTuple):
    """What uv has written for one wheel, apart from the links that the daemon replaces."""

    info: str
    """The path of the ``*.dist-info``."""
    metadata: list[_File]
    """That directory and its content, as for a package that only other packages require."""
    others: list[_File]


class PreviousInstalls:
    """The install records of one context, which is all that decides what uv writes for a wheel."""

    def __init__(self, step: Step, command: Sequence[str], parent: str) -> None:
        """Find the records for a command of uv in a step that has begun with this image."""
        self._step = step
        self._command = command
        self._cache = os.path.realpath(os.environ["UV_CACHE_DIR"])
        self._is_sync = command[1] == "sync"
        variables = sorted(
            (name, value.replace(str(step.scratch), ""))
            for name, value in os.environ.items()
            if name.startswith(("UV_", "PYTHON", "PATH", "VIRTUAL_ENV"))
        )
        python = command[command.index("-p") + 1] if "-p" in command else ""
        context = (parent, step.plan["tool"], command[:2], python, variables)
        self._directory = Path(f"{self._cache}-installs", _digest(context))
        self._source_folders: list[str] = []
        self._wheel_folders: list[str] = []

    @staticmethod
    def can_serve(step: Step, command: Sequence[str]) -> bool:
        """Return whether a command resolves packages with the uv whose output and cache we know."""
        is_tested = tool_versions.requirement(step, "uv") == f"uv=={tool_versions.TESTED['uv']}"
        return is_tested and "--no-deps" not in command

    def install(self, run: Callable[[], str], *, is_afresh: bool) -> dict[str, list[str]]:
        """Run the command with as few wheels to link as the records allow.

        Args:
            run: runs the command, and returns its output.
            is_afresh: records are only written.

        Returns:
            The restored files of each wheel that uv has not linked, by its ``*.dist-info``.

        Raises:
            NotAsFreshError: the environment is of no use.
        """
        planned, kept = (set(), {}) if is_afresh else self._plan()
        if not kept:
            self._record(_changes(run()))
            return {}
        wheel_step.say(f"as in the previous environment: {', '.join(e.name for e in kept)}")
        try:
            changes = self._install_others(run, kept.values())
        except Exception as error:
            raise NotAsFreshError(str(error)) from error
        if changes != planned - kept.keys():
            raise NotAsFreshError("uv has chosen other packages than in its dry run")
        self._record(changes)
        return {
            record.info: [file.path for file in (*record.metadata, *record.others)]
            for record in kept.values()
        }

    def _install_others(self, run: Callable[[], str], records: Collection[_Record]) -> set[_Change]:
        has_environment = all(os.path.isdir(os.path.dirname(each.info)) for each in records)
        # Only the command itself makes the very environment that a fresh build has.
        create = [*self._command, f"--only-install-package={_NO_PACKAGE}"]
        if self._is_sync and not has_environment and self._step.ask(*create) is None:
            raise NotAsFreshError("uv cannot create an empty environment")
        _restore(file for record in records for file in record.metadata)
        output = run()
        # These come last, so that it shows if another package has written one of them.
        _restore(file for record in records for file in record.others)
        return _changes(output)

    def _plan(self) -> tuple[set[_Change], dict[_Change, _Record]]:
        """Return what the command would change by itself, and the records of those wheels."""
        try:
            os.utime(self._directory)
        except FileNotFoundError:
            return set(), {}
        dry_run = subprocess.run(
            [*self._command, "--dry-run", "--verbose"],
            cwd=self._step.directory,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,
        )
        if dry_run.returncode:  # The real run shows the error.
            return set(), {}
        output = dry_run.stderr.decode(errors="replace")
        planned = _changes(output)
        replaced = {each.name for each in planned if each.sign != "+"}
        kept = {}
        self._find_folders()
        for name, version in sorted(_CACHED.findall(output)):
            change = _Change("+", name, version)
            if change in planned and name not in replaced and (record := self._usable(change)):
                kept[change] = record
        return planned, kept

    def _find_folders(self) -> None:
        """Look for the indexes in uv's cache, to which each run of uv may add one."""
        self._source_folders = wheel_step.cache_folders(self._cache, "sdists", _INDEXES)
        self._wheel_folders = wheel_step.cache_folders(self._cache, "wheels", _INDEXES)

    def _usable(self, change: _Change) -> _Record | None:
        """Return the record of a package, if the store has its wheel and nothing is in its way."""
        for entry in self._cache_entries(change):
            try:
                info, *parts = marshal.loads(self._path_of(entry).read_bytes())
                record = _Record(info, *([_File(*each) for each in part] for part in parts))
            except (OSError, EOFError, ValueError, TypeError):
                continue
            paths = [info, *(each.path for each in record.others)]
            is_stored = os.path.exists(wheel_step.note_of(self._cache, os.path.realpath(entry)))
            if is_stored and not any(map(os.path.lexists, paths)):
                return record
        return None

    def _cache_entries(self, change: _Change) -> list[str]:
        """Return the wheels of a version in uv's cache, if no Python can use two of them.

        uv names only the version that it takes from its cache. That does not tell the wheels of two
        indexes apart, or a published wheel from one that uv has built.
        """
        sources = wheel_step.package_entries(self._source_folders, change.name)
        if change.version in map(os.path.basename, sources):
            return []
        entries = [
            each
            for each in wheel_step.package_entries(self._wheel_folders, change.name)
            if os.path.basename(each).startswith(f"{change.version}-") and os.path.islink(each)
        ]
        if len(entries) == 1:
            return entries
        abis = [set(_ABI.findall(_metadata(each, "WHEEL"))) for each in entries]
        specific = {abi for each in abis if len(each) == 1 for abi in each if abi.startswith("cp")}
        return entries if len(specific) == len(entries) else []

    def _path_of(self, entry: str) -> Path:
        """Return the place of a wheel's record. A wheel that uv fetches again gets another."""
        return self._directory / _digest((entry, os.readlink(entry), os.lstat(entry).st_mtime_ns))

    def _record(self, changes: Iterable[_Change]) -> None:
        """Keep records of the large wheels that uv has just linked."""
        self._find_folders()
        added = [each for each in changes if each.sign == "+" and each.version]
        entries = [entry for each in added for entry in self._cache_entries(each)]
        large = [each for each in entries if _metadata(each, "RECORD").count("\n") >= FILES_MIN]
        if not large:
            return
        python = "python3"
        if self._is_sync:
            python = f"{os.environ['UV_PROJECT_ENVIRONMENT']}/bin/python"
        folders = (self._step.ask(python, "-I", "-B", "-c", _DESCRIBE_PYTHON) or "").splitlines()
        try:
            self._record_wheels(large, folders)
        except (OSError, ValueError, csv.Error) as error:
            wheel_step.say(f"the next build cannot begin from this environment: {error}")

    def _record_wheels(self, entries: Sequence[str], folders: Sequence[str]) -> None:
        archives = wheel_step.linked_archives(self._cache, folders)
        infos = {archive: info for info, archive in archives.items()}
        owners: dict[str, int] = {}
        for folder in {os.path.realpath(each) for each in folders}:
            for listing in glob.glob(f"{glob.escape(folder)}/*.dist-info/RECORD"):
                for row in set(wheel_step.recorded_paths(os.path.dirname(listing))):
                    path = os.path.normpath(os.path.join(folder, row))
                    owners[path] = owners.get(path, 0) + 1
        self._make_directory()
        for entry in entries:
            archive = os.path.realpath(entry)
            if archive not in infos:  # It is for another Python.
                continue
            record = _read_installed(infos[archive], archive)
            if record is None or any(owners[each.path] > 1 for each in record.others):
                self._path_of(entry).unlink(missing_ok=True)
                continue
            plain = [[tuple(each) for each in part] for part in (record.metadata, record.others)]
            with tempfile.TemporaryDirectory(dir=self._directory) as new:  # Others may read it.
                Path(new, "record").write_bytes(marshal.dumps((record.info, *plain)))
                os.replace(Path(new, "record"), self._path_of(entry))

    def _make_directory(self) -> None:
        self._directory.mkdir(parents=True, exist_ok=True)
        contexts = sorted(self._directory.parent.iterdir(), key=os.path.getmtime)
        for old in contexts[:-CONTEXTS_MAX]:
            shutil.rmtree(old, ignore_errors=True)


def _digest(facts: object) -> str:
    return hashlib.sha256(ascii(facts).encode()).hexdigest()


def _changes(output: str) -> set[_Change]:
    """Return what uv says that it has installed and removed, or would."""
    return {_Change(sign, normalized(name), at) for sign, name, at in _CHANGE.findall(output)}


def _metadata(archive: str, name: str) -> str:
    """Return a file of an unpacked wheel's ``*.dist-info``, or an empty text."""
    with contextlib.suppress(OSError, StopIteration):
        return next(Path(archive).glob(f"*.dist-info/{name}")).read_text("utf-8", "replace")
    return ""


def _read_installed(info: str, archive: str) -> _Record | None:
    """Return the record of a wheel that uv has linked, unless that would be incomplete or large."""
    folder, name = os.path.split(info)
    others = [
        os.path.normpath(os.path.join(folder, row))
        for row in wheel_step.recorded_paths(info)
        if not row.startswith(f"{name}/")
        and not (wheel_step.is_added(row) and os.path.lexists(os.path.join(archive, row)))
    ]
    metadata = [info, *map(str, sorted(Path(info).rglob("*")))]
    if os.path.lexists(f"{archive}/{name}/REQUESTED") or not all(map(os.path.isfile, others)):
        return None
    if sum(os.lstat(each).st_size for each in (*metadata, *others)) > RECORD_BYTES_MAX:
        return None
    return _Record(info, _unrequested(info, _read(metadata)), list(_read(dict.fromkeys(others))))


def _unrequested(info: str, metadata: Iterable[_File]) -> list[_File]:
    """Return a ``*.dist-info`` without the mark of a direct requirement.

    uv adds that mark to an installed package where it is due, but never removes it.
    """
    row = re.compile(rb"(?m)^%b/REQUESTED,.*\n" % re.escape(os.fsencode(os.path.basename(info))))
    return [
        file._replace(content=row.sub(b"", file.content)) if file.path == f"{info}/RECORD" else file
        for file in metadata
        if file.path != f"{info}/REQUESTED"
    ]


def _read(paths: Iterable[str]) -> Iterator[_File]:
    for path in paths:
        mode = os.lstat(path).st_mode
        if stat.S_ISLNK(mode):
            yield _File(path, mode, os.readlink(os.fsencode(path)))
        else:
            yield _File(path, mode, b"" if stat.S_ISDIR(mode) else Path(path).read_bytes())


def _restore(files: Iterable[_File]) -> None:
    """Write these files.

    Raises:
        FileExistsError: one of them is there already.
    """
    for path, mode, content in files:
        os.makedirs(os.path.dirname(path), exist_ok=True)
        if stat.S_ISLNK(mode):
            os.symlink(content, path)
            continue
        if stat.S_ISDIR(mode):
            os.mkdir(path)
        else:
            with open(path, "xb") as file:
                file.write(content)
        os.chmod(path, stat.S_IMODE(mode))
