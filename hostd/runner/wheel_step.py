"""Runs pip or uv in a build step so that the store provides the files of wheels.

Started as ``python3 wheel_step.py pip ARGUMENTS`` or ``… uv PROGRAM ARGUMENTS``. The installer
resolves, removes older versions, and writes scripts and metadata. The other files of a wheel are
left out; the daemon adds them with their bytecode afterwards (``hostd/build/WHEELS.md``).
"""

from __future__ import annotations

import compileall
import contextlib
import csv
import functools
import gc
import glob
import hashlib
import json
import os
import re
import runpy
import shutil
import site
import socket
import subprocess
import sys
import time
import zipfile
from importlib import import_module
from types import SimpleNamespace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import IO, Any, Iterable, Mapping, NoReturn, Sequence

HERE = "/run/hostd/wheels"
"""The daemon puts this program and the stubs of wheels here."""
PROGRAM = f"{HERE}/wheel_step.py"
SOCKET = f"{HERE}.sock"
LENT_VARIABLE = "HOSTD_WHEELS_DESCRIPTOR"
"""It names the connection that the program of a project's step has opened."""
HASHES = "/run/hostd/cache/wheel-hashes"
"""This directory of the user's cache has the hashes of the site's own wheels."""
SETTLED_S = 2
"""A file that has changed more recently may change again without getting another time."""
UV_LINKS = {"UV_LINK_MODE": "symlink", "UV_COMPILE_BYTECODE": "0"}
_CHANGE_BYTECODE = (
    *("SOURCE_DATE_EPOCH", "PYTHONOPTIMIZE", "PYTHONPYCACHEPREFIX", "PYTHONNODEBUGRANGES"),
    "PYC_INVALIDATION_MODE",
)
_PIP_ELSEWHERE = ("target_dir", "root_path", "prefix_path", "use_user_site", "dry_run")
_WHEEL_TAGS = re.compile(r"-([\w.]+)-([\w.]+)\.whl$")
_ONLY_FOR_AN_EXTRA = re.compile(r"""[^;@]+; *extra *== *(["'])\w[\w.-]*\1""")
_UV_ELSEWHERE = re.compile(
    r"(-[np].*|--(target|prefix|python|link-mode|no-cache|cache-dir|no-compile|dry-run)(=.*)?"
    r"|--no-(cache-dir|compile-bytecode|build-isolation.*))"
)


class Daemon:
    """The connection to the daemon: a line of JSON for each request and each answer."""

    def __init__(self) -> None:
        if LENT_VARIABLE in os.environ:
            self._socket = socket.socket(fileno=int(os.environ.pop(LENT_VARIABLE)))
            self._socket.set_inheritable(False)
        else:
            self._socket = socket.socket(socket.AF_UNIX)
            self._socket.connect(SOCKET)
        self._answers = self._socket.makefile("rb")
        self._python = describe_python()
        begun = self.ask("begin")
        self.site_directories: list[str] = begun["directories"]
        self.parent: str = begun["parent"]
        """The id of the image with which the step has begun."""
        self.is_afresh: bool = begun["is_afresh"]
        """The step must use nothing of a previous environment."""

    def ask(self, what: str, file: IO[bytes] | None = None, **fields: object) -> Any:
        """Send a request, and a file behind it; the answer."""
        size = os.fstat(file.fileno()).st_size if file else 0
        self._socket.sendall(json.dumps({"ask": what, "size": size, **fields}).encode() + b"\n")
        if file:
            self._socket.sendfile(file, 0)
        return json.loads(self._answers.readline())

    def take(self, unpacked: list[dict[str, str | None]]) -> Any:
        """Have the store take wheels from uv's cache, and return the name or error of each."""
        return self.ask("take", python=self._python, unpacked=unpacked)["wheels"]

    def fileno(self) -> int:
        """Return the connection's descriptor."""
        return self._socket.fileno()

    def prepare(self, wheel: tuple[str, str]) -> None:
        """Let the daemon begin to compile a wheel that ``add`` will name."""
        self.ask("prepare", python=self._python, wheels=[wheel])

    def add(self, wheels: list[tuple[str, str]], unlisted: Sequence[int] = ()) -> Any:
        """Have wheels (SHA-256, directory) added after the step; return their files and bytecode.

        Args:
            unlisted: the positions of the wheels of which no file is installed or asked for.
        """
        answer = self.ask("add", python=self._python, wheels=wheels, unlisted=unlisted)
        if "error" in answer:
            self.give_up(answer["error"])
        return answer["wheels"]

    def give_up(self, why: str) -> NoReturn:
        """End this container: the daemon runs the plain command in a new one."""
        self.ask("give_up", why=why)
        os._exit(1)

    def begin_afresh(self, why: str) -> NoReturn:
        """End this container, so that the step runs again without a previous environment."""
        self.ask("begin_afresh", why=why)
        os._exit(1)

    def is_sites(self, path: str) -> bool:
        """Whether a local file is one of the site's packages, and so not of the image."""
        path = os.path.realpath(path) + "/"
        return any(path.startswith(each + "/") for each in self.site_directories)


def describe_python() -> dict[str, object]:
    """The files that this interpreter needs to compile, by the names that the loader uses."""
    with open("/proc/self/maps") as maps:
        mapped = {line.split(None, 5)[-1].strip() for line in maps if " /" in line}
    libraries = {path for path in mapped if re.search(r"/(lib|ld)[^/]*\.so[^/]*$", path)}
    folders = sorted({os.path.dirname(path) for path in libraries})
    named = [path for each in (*folders, "/lib", "/lib64") for path in glob.glob(each + "/*.so.*")]
    links = {path for path in named if os.path.islink(path) and os.path.realpath(path) in libraries}
    loaders = glob.glob("/lib*/ld-*.so*")
    return {
        "executable": os.path.realpath(sys.executable),
        "stdlib": os.path.dirname(os.path.realpath(os.__file__)),
        "files": sorted({*libraries, *links, *loaders}),
        "folders": folders,
    }


def say(text: str) -> None:
    """A line of hostd's own in the step's log."""
    sys.stderr.write(f"hostd: {text}\n")
    sys.stderr.flush()


def say_plain(why: str) -> None:
    """Tell why the installer does everything itself."""
    say(f"installing without the wheel store: {why}")


def obstacle() -> str | None:
    """Why the store's files would differ from those that an installer writes here."""
    umask = os.umask(0o022)
    os.umask(umask)
    if sys.implementation.name != "cpython":
        return f"this Python is {sys.implementation.name}"
    if os.geteuid() or os.getegid() or umask != 0o022:
        return "the step does not run as root with the umask 022"
    return next((f"{name} is set" for name in _CHANGE_BYTECODE if os.environ.get(name)), None)


def is_added(name: str) -> bool:
    """Whether the daemon adds this file of a wheel; the installer writes the others."""
    return not name.split("/", 1)[0].endswith((".dist-info", ".data"))


def sha256_of(file: IO[bytes]) -> str:
    """Return the hash by which the store knows an archive."""
    hasher = hashlib.sha256()
    for piece in iter(lambda: file.read(1 << 20), b""):
        hasher.update(piece)
    return hasher.hexdigest()


def note_of_file(path: str) -> tuple[str, str]:
    """Return the place for a file's hash, and a stamp that changes whenever the file does."""
    status = os.stat(path)
    stamp = f"{status.st_ino} {status.st_size} {status.st_mtime_ns} {status.st_ctime_ns} "
    return f"{HASHES}/{hashlib.sha256(os.fsencode(path)).hexdigest()}", stamp


def noted_sha256(path: str) -> str | None:
    """Return the hash that an earlier step has computed of a file, unless that has changed."""
    with contextlib.suppress(OSError):
        return noted_name(*note_of_file(path))
    return None


def note_sha256(path: str) -> str:
    """Return the hash of a file, and note it for later steps."""
    note, stamp = note_of_file(path)
    is_settled = time.time() - os.stat(path).st_ctime > SETTLED_S
    with open(path, "rb") as file:
        sha256 = sha256_of(file)
    if is_settled:
        write_note(note, stamp + sha256)
    return sha256


def present(folder: str, paths: list[str]) -> dict[str, int]:
    """Those of the paths that exist, with their modification times."""
    tops = set(os.listdir(folder)) if os.path.isdir(folder) else set()
    found = {}
    for path in paths:
        if path.split("/", 1)[0] in tops:
            with contextlib.suppress(OSError):
                found[path] = os.lstat(os.path.join(folder, path)).st_mtime_ns
    return found


# --- pip ------------------------------------------------------------------------------------------


class Pip:
    """Hooks in pip that give it the stub of a wheel: the wheel without the files that are added."""

    def __init__(self, daemon: Daemon) -> None:
        import_module("pip._internal.cli.main")
        self._daemon = daemon
        self._command: Any = import_module("pip._internal.commands.install")
        self._prepare: Any = import_module("pip._internal.operations.prepare")
        self._scheme = import_module("pip._internal.locations").get_scheme
        self._pips_error = import_module("pip._internal.exceptions").PipError
        self._run = self._command.InstallCommand.run
        self._install = self._command.install_given_reqs
        self._unpack = self._prepare.unpack_url
        self._metadata = self._prepare.RequirementPreparer._fetch_metadata_only
        self._stubs: dict[str, str] = {}
        """The SHA-256 of each stub's wheel, by the stub's path."""
        self._noted: dict[str, str | None] = {}
        """The SHA-256 of the site's own wheels, by their addresses, if it is known."""
        self._is_installed = False
        self._is_reported = False
        self._command.InstallCommand.run = lambda *given: self.run(*given)

    def run(self, command: Any, options: Any, args: Any) -> Any:
        """``pip install``, with the hooks if its options allow them."""
        if any(getattr(options, name, None) for name in _PIP_ELSEWHERE) or not options.compile:
            say_plain("pip is told to install elsewhere, or without bytecode")
            return self._run(command, options, args)
        self._command.install_given_reqs = self.install
        self._prepare.unpack_url = self.unpack
        self._is_reported = bool(getattr(options, "json_report_file", None))
        self._prepare.RequirementPreparer._fetch_metadata_only = lambda *given: self.fetch(*given)
        for shortcut in (skip_foreign_wheels, skip_unused_extras, remember_lookups):
            with contextlib.suppress(ImportError, AttributeError):  # This pip has other parts.
                shortcut()
        try:
            status = self._run(command, options, args)
        except Exception as error:
            if not isinstance(error, self._pips_error):
                self._daemon.give_up(f"pip with hostd's hooks raised {error!r}")
            raise
        if status == 0 and self._stubs and not self._is_installed:
            self._daemon.give_up("this pip installs in a way that hostd does not know")
        return status

    def fetch(self, preparer: Any, req: Any) -> Any:
        """Fetch the metadata of a requirement ahead of its wheel, unless there is a stub."""
        link = req.link
        # pip would write the stub's hash into its report, and into the direct_url.json of a path.
        is_hash_unused = not (self._is_reported or req.original_link or link.hash_name)
        if is_hash_unused and link.is_file and self._is_shared(link):
            self._noted[link.url] = noted_sha256(link.file_path)
        else:
            self._noted.pop(link.url, None)
        return None if self._known(link) else self._metadata(preparer, req)

    def _is_shared(self, link: Any) -> bool:
        # pip imports more of itself while it installs, so it must find its files.
        if not link.is_wheel or link.filename.startswith("pip-"):
            return False
        return not link.is_file or self._daemon.is_sites(link.file_path)

    def _known(self, link: Any) -> str | None:
        """The stub of a link's wheel, if the store has it."""
        if self._is_shared(link) and link.hash_name == "sha256":
            return self._stub(link.hash.lower())
        noted = self._noted.get(link.url)
        return self._stub(noted) if noted else None

    def _stub(self, sha256: str) -> str | None:
        path = f"{HERE}/{sha256}.whl"
        if path not in self._stubs and not self._daemon.ask("stub", sha256=sha256)["is_known"]:
            return None
        self._stubs[path] = sha256
        return path

    def unpack(self, link: Any, *args: Any, **keywords: Any) -> Any:
        """Instead of a download, the stub."""
        hashes = keywords.get("hashes", args[4] if len(args) > 4 else None)
        stub = self._known(link)
        if stub and (not hashes or hashes.is_hash_allowed("sha256", self._stubs[stub])):
            return self._prepare.File(stub, "application/zip")
        return self._unpack(link, *args, **keywords)

    def install(self, requirements: list[Any], *args: Any, **keywords: Any) -> Any:
        """Let pip install stubs, and see that nothing touches the files that are left out."""
        self._is_installed = True
        whys = [
            f"the setup.py of {req.name} installs it" for req in requirements if not req.is_wheel
        ]
        if any(keywords.get(name) for name in ("root", "home", "prefix", "use_user_site")):
            whys.append("pip installs outside of its own environment")
        if whys:
            (self._daemon.give_up if self._stubs else say_plain)(whys[0])
            return self._install(requirements, *args, **keywords)
        shared, places, wheels = [], [], []
        for req in filter(self._take_stub, requirements):
            shared.append(req)
            places.append(self._place(req))
            wheels.append((self._stubs[req.local_file_path], places[-1][0]))
            self._daemon.prepare(wheels[-1])
        seen: list[tuple[str, list[str], dict[str, int]]] = []
        for req, place, added in zip(shared, places, self._daemon.add(wheels)):
            req.install = self._installer(req.install, place, added, seen)
        result = self._install(requirements, *args, **keywords)
        for folder, paths, before in seen:
            if present(folder, paths) != before:
                self._daemon.give_up("two packages have the same file")
        return result

    def _take_stub(self, req: Any) -> bool:
        if req.local_file_path in self._stubs:
            return True
        if not self._is_shared(req.link):
            say(f"pip unpacks {req.name}: it is built from source, a file of the image, or pip")
            return False
        with open(req.local_file_path, "rb") as file:
            stub = self._stub(note_sha256(file.name) if req.link.is_file else sha256_of(file))
            answer = {} if stub else self._daemon.ask("keep", file)
        stub = stub or ("sha256" in answer and self._stub(answer["sha256"])) or None
        if stub is None:
            say(f"pip unpacks {req.name}: {answer.get('error')}")
            return False
        req.local_file_path = stub
        return True

    def _place(self, req: Any) -> tuple[str, str]:
        """The directory that a wheel's root goes to, and the name of its metadata there."""
        with zipfile.ZipFile(req.local_file_path) as stub:
            name = next(n for n in stub.namelist() if re.fullmatch(r"[^/]+\.dist-info/WHEEL", n))
            is_pure = re.search(rb"(?im)^Root-Is-Purelib:[ \t]*true\r?$", stub.read(name))
        scheme = self._scheme(req.name, isolated=req.isolated)
        return scheme.purelib if is_pure else scheme.platlib, os.path.dirname(name)

    def _installer(self, install: Any, place: tuple[str, str], added: Any, seen: list[Any]) -> Any:
        def install_stub(*args: Any, **keywords: Any) -> None:
            install(*args, **keywords)
            paths = added["files"] + added["bytecode"]
            seen.append((place[0], paths, present(place[0], paths)))
            complete_record(os.path.join(*place, "RECORD"), added["files"], added["bytecode"])

        return install_stub


def skip_foreign_wheels() -> None:
    """Leave wheels for other systems out of an index's pages before pip looks at them closely.

    They are nine in ten links of numpy, say, and take most of the time of resolving.
    """
    link = import_module("pip._internal.models.link").Link
    tags = import_module("pip._internal.utils.compatibility_tags").get_supported()
    abis, platforms = {tag.abi for tag in tags}, {tag.platform for tag in tags}

    def is_foreign(url: str) -> bool:
        found = _WHEEL_TAGS.search(url.partition("#")[0].partition("?")[0].lower())
        return found is not None and (
            abis.isdisjoint(found[1].split(".")) or platforms.isdisjoint(found[2].split("."))
        )

    def skipping(make: Any, field: str) -> Any:
        return staticmethod(
            lambda data, *more, **named: (
                None if is_foreign(data.get(field) or "") else make(data, *more, **named)
            )
        )

    link.from_json = skipping(link.from_json, "url")
    link.from_element = skipping(link.from_element, "href")


def skip_unused_extras() -> None:
    """Keep pip from parsing the requirements of extras when it asks for none.

    They are most of a large package's requirements, and parsing them takes Debian 12's pip a
    quarter of its time.
    """
    kind = import_module("pip._internal.metadata.importlib._dists").Distribution
    dependencies = kind.iter_dependencies

    def needed(dist: Any, extras: Any = ()) -> Any:
        if extras:
            return dependencies(dist, extras)
        lines = dist.metadata.get_all("Requires-Dist", [])
        kept = [line for line in lines if not _ONLY_FOR_AN_EXTRA.fullmatch(line)]
        return dependencies(SimpleNamespace(metadata=SimpleNamespace(get_all=lambda *_: kept)))

    kind.iter_dependencies = needed


def remember_lookups() -> None:
    """Let pip list the supported tags once, and read each installed package's name once.

    Before version 24.2, it does both again for every package that it installs.
    """
    factory: Any = import_module("pip._internal.resolution.resolvelib.factory")
    factory.get_supported = functools.lru_cache(None)(factory.get_supported)
    finder: Any = import_module("pip._internal.metadata.importlib._envs")
    read_name, names = finder.get_dist_name, {}

    def name_of(dist: Any) -> Any:
        place = str(finder.get_info_location(dist))
        if not place.endswith(".dist-info"):  # Only such a directory is named after its package.
            return read_name(dist)
        if place not in names:
            names[place] = read_name(dist)
        return names[place]

    finder.get_dist_name = name_of


def complete_record(path: str, files: list[str], bytecode: list[str]) -> None:
    """Add the rows that pip gives to bytecode, and to files that a wheel does not list."""
    with open(path, newline="", encoding="utf-8") as file:
        rows = list(csv.reader(file))
    unlisted = set(files).difference(row[0] for row in rows)
    rows += [[name, "", ""] for name in (*unlisted, *bytecode)]
    with open(path, "w", newline="", encoding="utf-8") as file:
        csv.writer(file).writerows(sorted(rows))


def run_pip(daemon: Daemon, arguments: list[str]) -> None:
    """Do what ``python3 -m pip`` does."""
    gc.set_threshold(100_000)  # pip makes many objects that stay.
    why = obstacle()
    if why is None:
        try:
            Pip(daemon)
        except (ImportError, AttributeError):
            daemon.give_up("the image has no pip, or one older than 22.3")
    else:
        say_plain(why)
    sys.argv[1:] = arguments
    runpy.run_module("pip", run_name="__main__", alter_sys=True)


# --- uv -------------------------------------------------------------------------------------------


def uv_obstacle(daemon: Daemon, command: list[str]) -> str | None:
    """Why uv's links to its cache could not be replaced."""
    if sys.prefix != sys.base_prefix:
        return "python3 is that of a virtual environment, which uv passes over"
    for before, word in zip(command, command[1:]):
        if _UV_ELSEWHERE.fullmatch(word):
            return f"uv is given {word}"
        path = word[len("file://") :] if word.startswith("file://") else word
        is_local = before in ("-f", "--find-links") and os.path.exists(path)
        if is_local and not daemon.is_sites(path):
            return f"{word} is a part of the image"
    for name in ("UV_PYTHON", "UV_NO_CACHE"):
        if os.environ.get(name):
            return f"{name} is set"
    return None


def run_uv(daemon: Daemon, command: list[str]) -> None:
    """Let uv install links to its cache, and have them replaced."""
    why = obstacle() or uv_obstacle(daemon, command)
    if why is not None:
        say_plain(why)
        os.execv(command[0], command)  # noqa: S606 - the step's own command
    manual = subprocess.run(
        [command[0], "help", "pip", "install"], capture_output=True, check=False
    )
    # An older uv compiles all of site-packages but links; that is left to it.
    if b"compile installed or reinstalled" in b" ".join(manual.stdout.split()):
        command.remove("--compile-bytecode")
    env = {**os.environ, **UV_LINKS}
    uv = subprocess.Popen(command, env=env, stderr=subprocess.PIPE)
    for line in uv.stderr or ():
        if line.split()[:1] == [b"Building"]:
            daemon.give_up("uv builds a package from source")
        os.write(2, line)
    if uv.wait():
        sys.exit(uv.returncode if uv.returncode > 0 else 128 - uv.returncode)
    try:
        add_wheels(daemon, [], {})
    except (OSError, ValueError, csv.Error) as error:
        daemon.give_up(f"what uv has installed cannot be read: {error}")


def add_wheels(
    daemon: Daemon, others: list[tuple[str, str]], restored: Mapping[str, Sequence[str]]
) -> None:
    """Have the daemon add these wheels and uv's, and make copies of the links that remain.

    Args:
        restored: the only files that are installed of some wheels, by their ``*.dist-info``.
    """
    cache = os.path.realpath(os.environ["UV_CACHE_DIR"])
    archives = linked_archives(cache, site.getsitepackages())
    names = take_archives(daemon, cache, archives)
    if not restored.keys() <= names.keys():
        daemon.begin_afresh("a package of the previous environment is not in the wheel store")
    wheels = others + [(name, os.path.dirname(info)) for info, name in names.items()]
    unlisted = [n for n, info in enumerate(names, len(others)) if info in restored]
    added = daemon.add(wheels, unlisted)
    files = {info: set(each["files"]) for info, each in zip(names, added[len(others) :])}
    for info in archives:
        paths = restored[info] if info in restored else recorded_paths(info)
        replaced = files.get(info, ())
        copy_links(cache, os.path.dirname(info), [e for e in paths if e not in replaced])


def linked_archives(cache: str, folders: Iterable[str]) -> dict[str, str]:
    """Return the cache's directory for the ``*.dist-info`` of each wheel that uv has linked."""
    archives = {}
    for folder in sorted({os.path.realpath(each) for each in folders}):
        for metadata in sorted(glob.glob(glob.escape(folder) + "/*.dist-info/METADATA")):
            if cached := linked_file(cache, metadata):
                archives[os.path.dirname(metadata)] = os.path.dirname(os.path.dirname(cached))
    return archives


def linked_file(cache: str, path: str) -> str | None:
    """Return the real path of the file or directory in uv's cache to which a link points."""
    try:
        folder, name = os.path.split(os.path.join(os.path.dirname(path), os.readlink(path)))
    except OSError:
        return None
    target = os.path.join(_real_folder(folder), name)
    return target if target.startswith(cache + "/") else None


_real_folder = functools.lru_cache(None)(os.path.realpath)


def cache_folders(cache: str, kind: str, places: Iterable[str]) -> list[str]:
    """Return the directories of uv's cache that hold one subdirectory for each package."""
    return [path for at in places for path in glob.glob(f"{glob.escape(cache)}/{kind}-v*/{at}")]


def package_entries(folders: Iterable[str], package: str) -> list[str]:
    """Return the paths of what these directories hold for one package."""
    found = []
    for folder in folders:
        with contextlib.suppress(OSError):
            found += [each.path for each in os.scandir(f"{folder}/{package}")]
    return found


def project_of(info: str) -> str:
    """Return the name of the package that has this ``*.dist-info``."""
    return os.path.basename(info).split("-")[0]


def is_published(cache: str, folders: Iterable[str], name: str, archive: str) -> bool:
    """Return whether uv has a package from an index or an address, and has not built it."""
    # This program runs as a single file, so it cannot import project/locks.py.
    links = package_entries(folders, re.sub(r"[-_.]+", "-", name).lower())
    return any(linked_file(cache, each) == archive for each in links)


def take_archives(daemon: Daemon, cache: str, archives: dict[str, str]) -> dict[str, str]:
    """Give the store uv's wheels, and return their names there, by their ``*.dist-info``.

    Each name is noted beside uv's cache, so that no later step has the wheel read again.
    """
    notes = {}
    published = cache_folders(cache, "wheels", ("pypi", "index/*", "url/*"))
    for info, archive in archives.items():
        name = project_of(info)
        if is_published(cache, published, name, archive):
            notes[info] = note_of(cache, archive)
        else:
            say(
                f"{name} is copied from uv's cache: it is built from source, or a file of the image"
            )
    unpacked = [
        {"archive": archives[info], "folder": os.path.dirname(info), "noted": noted_name(note)}
        for info, note in notes.items()
    ]
    names = {}
    for info, asked, answer in zip(notes, unpacked, daemon.take(unpacked)):
        if "error" in answer:
            say(f"{project_of(info)} is copied from uv's cache: {answer['error']}")
            continue
        names[info] = answer["sha256"]
        if names[info] != asked["noted"]:
            write_note(notes[info], names[info])
    return names


def note_of(cache: str, archive: str) -> str:
    """Return the file that has the store's name for a directory of uv's cache."""
    return f"{cache}-stored/{os.path.basename(archive)}"


def write_note(note: str, text: str) -> None:
    """Write a small file into the user's cache."""
    os.makedirs(os.path.dirname(note), exist_ok=True)
    with open(note, "w") as file:
        file.write(text)


def noted_name(note: str, stamp: str = "") -> str | None:
    """Return the name that follows a stamp in a note, unless there is none or it is damaged."""
    with contextlib.suppress(FileNotFoundError), open(note, errors="replace") as file:
        text = file.read()
        if text.startswith(stamp) and re.fullmatch(r"[0-9a-f]{64}", text[len(stamp) :]):
            return text[len(stamp) :]
    return None


def recorded_paths(info: str) -> list[str]:
    """Return the paths in the RECORD of a ``*.dist-info``."""
    with open(info + "/RECORD", newline="", encoding="utf-8") as record:
        return [row[0] for row in csv.reader(record) if row]


def copy_links(cache: str, folder: str, paths: Iterable[str]) -> None:
    """Replace the links into uv's cache among a wheel's paths by copies, and compile modules."""
    for each in paths:
        path = os.path.join(folder, each)
        if source := linked_file(cache, path):
            os.unlink(path)
            shutil.copy(source, path)
        if path.endswith(".py") and os.path.normpath(path).startswith(folder + "/"):
            compileall.compile_file(path, force=True, quiet=2)


if __name__ == "__main__":
    if HERE in sys.path:
        sys.path.remove(HERE)
    (run_pip if sys.argv[1] == "pip" else run_uv)(Daemon(), sys.argv[2:])
