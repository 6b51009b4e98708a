"""Finds the git repositories and the addresses of files that requirements name. Pure.

The client reads a project's own files with it, and a build step those of a dependency.
``hostd/sdk/images/DESIGN.md`` says what becomes of them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Optional
from urllib.parse import unquote

UNREACHABLE = "unreachable"
"""This stands for the content of a source that did not answer, and that may not be needed."""
PACKAGE_FILE = re.compile(r"(?:^|/)[^/]+-[^/]+\.(?:whl|zip|tgz|tar\.(?:gz|bz2|xz))$")
"""Installers cache such a local file by its name, or what they have built from it."""

_URL = r"[^\s\"'`<>|()\\]*[^\s\"'`<>|()\\;,]"
_GIT = re.compile(rf"git\+((?:(?:https?|ssh|git)://|git@){_URL})")
_NAMED_FILE = re.compile(rf"[\w\]]\s*@\s*(https?://{_URL})")
_LISTED_FILE = re.compile(rf"(?:-[rce]\s*|--(?:requirement|constraint)[=\s]+)?(https?://{_URL})")
_ARCHIVE = re.compile(r"\.(?:whl|zip|tgz|tar\.(?:gz|bz2|xz))(?:[?#\[]|$)")
_HASH = re.compile(r"[#&](?:sha\d+|md5)=|\s--hash[=\s]")
_COMMIT = re.compile(r"[0-9a-f]{40}|(?=.*[a-f])(?=.*\d)[0-9a-f]{7,64}")
_LOCKED_COMMITS = (
    r'(?:git = "|git\+)([^\s"?#]+)(?:\?[^\s"#]*)?#([0-9a-f]{40})',
    r'url = "([^"]+)"[^\[{}]*?(?:resolved_reference|commit-id) = "([0-9a-f]{40})"',
)
"""The first is how uv and pixi write them, and the second how Poetry and pylock.toml do."""


class Source(NamedTuple):
    """A place other than an index from which a package comes."""

    address: str
    revision: Optional[str] = None
    """A repository's branch, tag or commit, or nothing for its default branch. A file has None."""
    content: str = ""
    """The commit, or the file's SHA-256. It is empty until a name that can move is resolved."""
    subdirectory: str = ""
    """The package lies here in its repository."""
    is_required: bool = True
    """False if a marker, an extra or a condition may leave it out."""


def optional(sources: Iterable[Source]) -> list[Source]:
    """Return the sources as ones that the installer may never ask for."""
    return [each._replace(is_required=False) for each in sources]


def _repository(address: str, revision: str, subdirectory: str = "") -> Source:
    commit = revision if _COMMIT.fullmatch(revision) else ""
    return Source(address, revision, commit, subdirectory)


def _of_git_url(url: str) -> Source:
    """Read what follows ``git+``. An ``@`` before the path belongs to the login."""
    url, _, fragment = url.partition("#")
    server, path = re.findall(r"^(\w+://[^/]*|[^:]*)(.*)", url)[0]
    path, revision = path.rsplit("@", 1) if "@" in path else (path, "")
    subdirectory = re.search(r"subdirectory=([^&\[]*)", fragment)
    return _repository(server + path, unquote(revision), subdirectory[1] if subdirectory else "")


def _of_file_url(url: str) -> list[Source]:
    return [] if _HASH.search(url) else [Source(url.partition("#")[0])]


def in_requirement(line: str) -> list[Source]:
    """Return the source of one requirement, or of one line of pip's lists, if it names one."""
    line = line.strip()
    if git := _GIT.search(line):
        found = [_of_git_url(git[1])]
    elif (file := _LISTED_FILE.match(line) or _NAMED_FILE.search(line)) and not _HASH.search(line):
        found = _of_file_url(file[1])
    else:
        return []
    return optional(found) if re.search(r"\s;|;\s", line) else found


def in_list(text: str) -> list[Source]:
    """Return the sources in a requirements file."""
    lines = re.sub(r"\\\r?\n", " ", re.sub(r"(?m)(^|[ \t])#.*", "", text)).splitlines()
    return [each for line in lines if "://" in line or "@" in line for each in in_requirement(line)]


def lists_named_in(text: str) -> list[str]:
    """Return the files from which a package's build backend may take its dependencies."""
    return list(dict.fromkeys(re.findall(r"(?<![\w./-])[\w./-]+\.(?:txt|in|pip)\b", text)))


def in_possible_list(text: str) -> list[Source]:
    """Return the sources in a file that may be prose too, so a bare address does not count."""
    lines = re.findall(r"(?m)^[ \t]*(?:(?:-e\s*)?git\+|[\w.-]+(?:\[.*?])?[ \t]*@).*", text)
    return optional(in_list("\n".join(lines)))


def in_arguments(words: Sequence[str]) -> list[Source]:
    """Return the sources among the arguments of ``pip install``. An index is none."""
    found = []
    for before, word in zip(("", *words), words):
        names_index = re.fullmatch(r"-[if]|--[\w-]*(?:index|url|links|proxy|host)", before)
        if not names_index or _ARCHIVE.search(word):
            found += in_requirement(word)
    return found


def in_program(text: str) -> list[Source]:
    """Return what reads like a requirement in a setup.py, or in the arguments of a command."""
    text = re.sub(r"(?m)(^|[ \t])#.*", "", text)
    found = [_of_git_url(url) for url in _GIT.findall(text)]
    for url in _NAMED_FILE.findall(text):
        found += _of_file_url(url)
    return optional(found)


def in_commands(text: str) -> list[Source]:
    """Return the sources that the installers in a shell script are given."""
    text = re.sub(r"(?m)(^|[ \t])#.*", "", text).replace("\\\n", " ")
    found = []
    for arguments in re.findall(r"\b(?:pip3? +install|uv +add|poetry +add)\b(.*)", text):
        own = re.split(r"&&|\|| *; ", arguments)[0]
        found += in_program(own)
        for url in re.findall(rf"(?<!git\+)https?://{_URL}", own):
            found += _of_file_url(url) if _ARCHIVE.search(url) else []
    return optional(found)


def in_document(document: Mapping[str, Any]) -> list[Source]:
    """Return the sources in a pyproject.toml, a pixi.toml, or the inline metadata of a script."""
    project = document.get("project", document)
    listed = project.get("dependencies") if isinstance(project, dict) else None
    plain = [e for e in listed if isinstance(e, str)] if isinstance(listed, list) else []
    names = {_name_of(each) for each in plain if ";" not in each}
    found = []
    for path, value in _declarations(document, ()):
        is_required = path in (("project", "dependencies"), ("dependencies",))
        if isinstance(value, str):
            sources = in_requirement(value)
        else:
            sources = _of_table(value)
            is_main = path[:-1] in (("tool", "poetry", "dependencies"), ("pypi-dependencies",))
            is_listed = path[:-1] == ("tool", "uv", "sources") and _name_of(path[-1]) in names
            conditions = {"optional", "marker", "markers", "platform", "python", "extra", "group"}
            is_required = (is_main or is_listed) and not conditions & value.keys()
        found += sources if is_required else optional(sources)
    return found


def _name_of(requirement: str) -> str:
    return re.sub(r"[-_.]+", "-", re.split(r"[^\w.-]", requirement.strip())[0]).lower()


def _declarations(value: object, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yield the texts and tables that declare a dependency, each with the keys that lead to it."""
    is_inside = any("dependenc" in key or key in ("sources", "requires") for key in path)
    if isinstance(value, list):
        for each in value:
            yield from _declarations(each, path)
    elif isinstance(value, dict) and not (is_inside and _of_table(value)):
        for key, each in value.items():
            yield from _declarations(each, (*path, key))
    elif is_inside and isinstance(value, (str, dict)):
        yield path, value


def _of_table(table: Mapping[str, object]) -> list[Source]:
    texts = {key: value for key, value in table.items() if isinstance(value, str)}
    address = texts.get("git", "").replace("git+", "", 1)
    if re.match(r"(?:https?|ssh|git)://|[\w.-]+@", address):
        revision = texts.get("rev", "")
        for key, kind in (("branch", "heads"), ("tag", "tags")):
            revision = f"refs/{kind}/{texts[key]}" if key in texts else revision
        return [_repository(address, revision, texts.get("subdirectory", ""))]
    return _of_file_url(texts["url"]) if re.match("https?://", texts.get("url", "")) else []


def under_lock(sources: Iterable[Source], lock: str) -> list[Source]:
    """Return the commits of a lock, and those of the sources that it does not pin."""
    text = unquote(lock)

    def is_locked(source: Source) -> bool:
        place = re.sub(r"^(?:\w+://)?(?:[^/]*@)?[^/:]*:?|(?:\.git)?/?$", "", source.address)
        name = re.sub(r"^refs/(?:heads|tags)/", "", source.revision or "")
        after = rf'(?:\.git)?/?(?![\w-])(?:.*|"\n.*)[="]{re.escape(name)}["#&]' if name else ""
        return re.search(re.escape(unquote(place)) + (after or r"(?![\w-])"), text) is not None

    pairs = [pair for each in _LOCKED_COMMITS if "git" in lock for pair in re.findall(each, lock)]
    commits = [_repository(*pair) for pair in pairs if not pair[0].startswith("file:")]
    return [*optional(commits), *(each for each in sources if not is_locked(each))]


def shown_name(address: str, revision: str | None) -> str:
    """Return what records and messages call a source: without a login or a query's token."""
    bare = re.sub(r"://[^/]*@", "://", address.partition("?")[0])
    name = re.sub(r"^refs/(?:heads|tags)/", "", revision or "")
    return f"{bare}@{name}" if name else bare
