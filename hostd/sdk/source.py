"""Which local files go where: the user's code, added directories, build contexts.

Nothing is read here but directories; contents are hashed and uploaded by ``hostd/sdk/upload.py``.
Code leaves out what no container needs: hidden directories and files, ``__pycache__``, ``*.pyc``.
"""

from __future__ import annotations

import importlib.util
import os
import stat
import sys
import sysconfig
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Optional

from hostd.errors import InvalidError
from hostd.sdk.context import is_modal
from hostd.sdk.context_names import EVERYTHING, is_named
from hostd.sdk.dockerignore import FilePatternMatcher, matcher_of
from hostd.sdk.entry_module import container_name, file_of
from hostd.sdk.image import SOURCE_ROOT
from hostd.sdk.platform.files import upload_mode
from hostd.sdk.text_files import read_text
from hostd.sdk.transfer.outer_links import announce_found, announce_path
from hostd.sdk.transfer.walk import Found, walk
from hostd.shared.limits import SOURCE_FILES_MAX

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence
    from typing import Any

    from hostd.sdk.function import Function
    from hostd.sdk.image import Ignore


class Entry(NamedTuple):
    """One file, directory or link and where it goes."""

    remote: str
    local: str
    kind: str = "file"
    mode: int = 0o644
    target: Optional[str] = None
    data: Optional[bytes] = None
    """What goes in place of the local file's content."""
    status: Optional[os.stat_result] = None
    """The local file's status when it was listed, if the lister had it at hand."""


def one_file(local: str, remote: str) -> Entry:
    """A single file.

    Raises:
        InvalidError: it is not there, or not a file.
    """
    try:
        found = os.stat(local)
    except OSError as error:
        raise InvalidError(f"file {local}: {error.strerror}") from error
    if not stat.S_ISREG(found.st_mode):
        raise InvalidError(f"{local} is not a file", hint="add_local_dir adds directories")
    announce_path(local)
    return Entry(remote, local, mode=upload_mode(local, found) & 0o777)


def directory(local: str, remote: str, ignore: Ignore | None) -> list[Entry]:
    """A directory's files below a remote path; links are followed, empty directories kept."""
    return _walk(local, remote.rstrip("/") + "/", _predicate(ignore), follow=True)


def named_module(name: str, remote: str, ignore: Ignore | None) -> list[Entry]:
    """A module or package that can be imported here, below a remote path.

    Raises:
        InvalidError: there is none of this name, or it has no files.
    """
    try:
        spec = importlib.util.find_spec(name)
    except (ImportError, ValueError, AttributeError):
        spec = None
    if spec is None:
        raise InvalidError(f"module {name} cannot be found", hint="is its folder on sys.path?")
    below = f"{remote}/{name.replace('.', '/')}"
    ignored = is_private if ignore is None else _predicate(ignore)
    if spec.submodule_search_locations:
        found = []
        for folder in spec.submodule_search_locations:
            found += _walk(folder, f"{below}/", ignored, follow=True)
        return found
    if not spec.origin or not os.path.isfile(spec.origin):
        raise InvalidError(f"module {name} has no source file: it is {spec.origin}")
    return [one_file(spec.origin, below + os.path.splitext(spec.origin)[1])]


def of_function(function: Function[Any, Any, Any]) -> list[Entry]:
    """What a function's container needs besides its image: its module, the image's additions."""
    found: list[Entry] = []
    if function.includes_source:
        found += of_module(function.get_raw_f().__module__)
    image = function.image
    for local in image.attached if image is not None else ():
        found += local.entries()
    # The last addition of a path wins, as if they were copied one after another.
    return list({entry.remote: entry for entry in found}.values())


def of_module(module_name: str) -> list[Entry]:
    """A module's file, or the whole package that it is in.

    What is installed stays behind; under the name ``modal`` only Python's own and hostd's do.
    """
    module = sys.modules.get(module_name)
    name = container_name(module_name)
    file = None if module is None else file_of(module)
    if name is None or file is None:
        return []
    top, _, rest = name.partition(".")
    is_sent = is_modal() and top not in ("hostd", *getattr(sys, "stdlib_module_names", ()))
    if is_installed(file) and not is_sent:
        return []
    is_package = os.path.basename(file) == "__init__.py"
    if not rest and not is_package:
        return [one_file(file, f"{SOURCE_ROOT}/{name}.py")]
    folder = os.path.dirname(file)
    for _ in range(name.count(".") - (0 if is_package else 1)):
        folder = os.path.dirname(folder)
    if os.path.basename(folder) == top:
        return _walk(folder, f"{SOURCE_ROOT}/{top}/", is_private, follow=True)
    # A loader with ideas of its own: only this file has a known place.
    ending = "/__init__.py" if is_package else ".py"
    return [one_file(file, f"{SOURCE_ROOT}/{name.replace('.', '/')}{ending}")]


def build_context(
    folder: str, dockerfile: str | None, ignore: Ignore | None, names: tuple[str, ...]
) -> list[Entry]:
    """What lies below these names, with paths relative to the folder; links stay links."""
    if not names:
        return []
    if ignore is not None:
        predicate = _predicate(ignore)
    else:
        predicate = _dockerignore(folder, dockerfile)
    found = _walk(folder, "", predicate, follow=False, names=names)
    if names != EVERYTHING and any(_leads_away(entry) for entry in found):
        return _walk(folder, "", predicate, follow=False)
    return found


def times_of(entries: Iterable[Entry]) -> dict[str, int]:
    """Return the modification times of entries by their remote paths, for a build."""
    times_ns = {}
    for entry in entries:
        try:
            status = entry.status or os.stat(entry.local, follow_symlinks=entry.kind != "symlink")
        except OSError:  # It is a text that was made here, or gone. It gets the time of the build.
            continue
        times_ns[entry.remote] = min(max(status.st_mtime_ns, 0), 2**63 - 1)
    return times_ns


def context_times(folder: str, entries: Sequence[Entry]) -> dict[str, int]:
    """Return ``times_of`` a build context, with the directories that have no entry of their own."""
    parents: set[str] = set()
    for entry in entries:
        parent = entry.remote.rpartition("/")[0]
        while parent and parent not in parents:
            parents.add(parent)
            parent = parent.rpartition("/")[0]
    directories = (Entry(path, os.path.join(folder, path), "dir") for path in sorted(parents))
    return times_of([*directories, *entries])


def _leads_away(entry: Entry) -> bool:
    """Whether it is a link to something that may lie below another name."""
    target = entry.target or ""
    return entry.kind == "symlink" and (
        "/" not in entry.remote or target.startswith("/") or ".." in target
    )


def read_toml(path: str) -> dict[str, Any]:
    """The content of a TOML file.

    Raises:
        InvalidError: it cannot be read.
    """
    return parse_toml(read_text(path), path)


def parse_toml(text: str, path: str) -> dict[str, Any]:
    """Return the content of a TOML text, or raise an InvalidError that names its file."""
    if sys.version_info >= (3, 11):
        import tomllib
    else:
        import tomli as tomllib
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise InvalidError(f"{path} is not TOML: {error}") from None
    except (RecursionError, ValueError):
        raise InvalidError(f"{path} nests too deeply, or has a number that is too long") from None


def is_private(path: Path) -> bool:
    """Whether code leaves this out: hidden, compiled, or a cache."""
    return (
        path.name.startswith(".") or path.name == "__pycache__" or path.suffix in (".pyc", ".pyo")
    )


def _predicate(ignore: Ignore | None) -> Callable[[Path], bool]:
    if callable(ignore):
        return ignore
    if isinstance(ignore, str):
        raise InvalidError(f"ignore is {ignore!r:.80}, expected a list of patterns")
    return matcher_of(ignore or ())


def _dockerignore(folder: str, dockerfile: str | None) -> FilePatternMatcher:
    """The ignore file that belongs to the Dockerfile, else the one of the context."""
    candidates = [f"{dockerfile}.dockerignore"] if dockerfile else []
    for path in (*candidates, os.path.join(folder, ".dockerignore")):
        if os.path.isfile(path):
            return FilePatternMatcher.from_file(path)
    return FilePatternMatcher()


def is_installed(file: str) -> bool:
    """Whether a file belongs to the interpreter or an installed package: the image has its own."""
    paths = sysconfig.get_paths()
    real = os.path.realpath(file)
    for key in ("stdlib", "platstdlib", "purelib", "platlib"):
        if real.startswith(os.path.realpath(paths[key]) + os.sep):
            return True
    return False


def _walk(
    folder: str,
    prefix: str,
    ignored: Callable[[Path], bool],
    *,
    follow: bool,
    names: tuple[str, ...] = EVERYTHING,
) -> list[Entry]:
    """What is below a folder; ``names`` are patterns for what lies directly in it."""
    if not os.path.isdir(folder):
        raise InvalidError(f"directory {folder} is not there")
    announce_path(folder)
    found = []
    for entry in _entries(folder, prefix, ignored, follow=follow, names=names):
        found.append(entry)
        if len(found) > SOURCE_FILES_MAX:
            raise InvalidError(
                f"directory {folder} has more than {SOURCE_FILES_MAX} files",
                hint="leave some out with ignore=[...]",
            )
    return found


def _entries(
    folder: str,
    prefix: str,
    ignored: Callable[[Path], bool],
    *,
    follow: bool,
    names: tuple[str, ...] = EVERYTHING,
) -> Iterator[Entry]:
    """What is below a folder, in the order of names: the same tree always gives the same list.

    Without ``follow`` it is a build context, and keeps all permissions as Docker does.
    """
    prunes = getattr(ignored, "may_prune", True)
    top, filled = Found(folder), set()
    for found in walk(top, revisits=True):
        if found.parent is top and not is_named(found.name, names):
            continue
        remote, local, is_ignored = prefix + found.path, found.local, ignored(Path(found.path))
        if not is_ignored:
            filled.add(found.parent)
        if found.is_revisit:
            mode = 0o755 if follow else upload_mode(local, os.stat(local))
            if (found not in filled or mode != 0o755) and not is_ignored:
                yield Entry(remote, local, "dir", mode)
        elif found.is_link and not follow:
            if not is_ignored:
                yield Entry(
                    remote, local, "symlink", 0o777, os.readlink(local).replace(os.sep, "/")
                )
        elif found.is_directory():
            # A link to the top is followed once; the keys of cached images depend on that.
            if not (is_ignored and prunes) and found.real_path() not in found.ancestors()[1:]:
                announce_found(found)
                found.enter()
        elif found.is_file() and not is_ignored:
            announce_found(found)
            status = os.stat(local)
            mode = upload_mode(local, status)
            if follow:  # These may be hashed much later, so their status would be outdated.
                yield Entry(remote, local, mode=mode & 0o777)
            else:
                yield Entry(remote, local, mode=mode, status=status)
