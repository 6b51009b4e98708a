"""Asks git repositories what their names mean, and lets a name mean an earlier commit."""

from __future__ import annotations

import os
import posixpath
import re
import subprocess
import tempfile
from pathlib import Path
from typing import MutableMapping, NamedTuple, Sequence

from hostd.runner.pins import declared, notes
from hostd.runner.pins.notes import SourceError
from hostd.shared.package_sources import Source

ASK_TIMEOUT_S = 45.0
FETCH_TIMEOUT_S = 3_000.0
_GIVES_UP = ("-c", "http.lowSpeedLimit=1", "-c", "http.lowSpeedTime=120")


class NoSuchNameError(SourceError):
    """The repository has answered, and has no such branch or tag."""


class Commit(NamedTuple):
    """What a step must know about the files of a commit."""

    uses_lfs: bool
    sources: list[Source]
    """Its package declares these."""


def git(*words: str, timeout_s: float = FETCH_TIMEOUT_S) -> str:
    """Run git, and return its output. Raises SourceError with its complaint."""
    try:
        done = subprocess.run(
            ["git", *_GIVES_UP, *words],
            cwd="/",
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=timeout_s,
        )
    except subprocess.TimeoutExpired:
        raise SourceError(f"git has had no answer for {timeout_s:g} s") from None
    if done.returncode:
        said = " ".join(done.stderr.decode(errors="replace").split())
        raise SourceError(re.sub(r"://[^/\s]*@", "://", said)[:500])
    return done.stdout.decode(errors="replace")


def configure(env: MutableMapping[str, str], key: str, value: str) -> str:
    """Add one of git's settings to an environment, and return the variable of its key."""
    count = int(env.get("GIT_CONFIG_COUNT") or 0)
    env.update({f"GIT_CONFIG_KEY_{count}": key, f"GIT_CONFIG_VALUE_{count}": value})
    env["GIT_CONFIG_COUNT"] = str(count + 1)
    return f"GIT_CONFIG_KEY_{count}"


def _references(revision: str) -> list[str]:
    """Return what a name may stand for. As in pip and uv, a branch comes before a tag."""
    if revision in ("", "HEAD") or revision.startswith("refs/"):
        return [revision or "HEAD"]
    return [f"refs/heads/{revision}", f"refs/tags/{revision}"]


def present(address: str, revision: str) -> str:
    """Return the commit that a name means now. Raises SourceError."""
    # The commit of an annotated tag is listed under the tag's name with this suffix.
    wanted = [each + suffix for each in _references(revision) for suffix in ("^{}", "")]
    listed = git("ls-remote", "--", address, *wanted, timeout_s=ASK_TIMEOUT_S)
    commits = {name: commit for commit, name in re.findall(r"(?m)^(\w+)\t(.+)", listed)}
    for name in wanted:
        if name in commits:
            return str(commits[name])
    if re.fullmatch(r"[0-9a-fA-F]{4,}", revision):
        return revision
    raise NoSuchNameError(f"the repository has no branch or tag {revision or 'HEAD'}")


def read_commit(source: Source) -> Commit:
    """Look into a commit, of which few files are fetched, and only once. Raises SourceError."""
    key = [source.address, source.content, source.subdirectory]
    if (noted := notes.read(key)) is not None:
        return Commit(noted[0], [Source(*each) for each in noted[1]])
    # This gives up early on a server that is silent, while a fetch may rightly take long.
    git("ls-remote", "--", source.address, "HEAD", timeout_s=ASK_TIMEOUT_S)
    with tempfile.TemporaryDirectory(dir=notes.CACHE if notes.CACHE.is_dir() else None) as clone:
        git("init", "-q", "--bare", clone)
        git("-C", clone, "remote", "add", "--", "origin", source.address)
        fetch = ("-C", clone, "fetch", "-q", "--filter=blob:none")
        try:
            git(*fetch, "--depth=1", "origin", source.content)
        except SourceError:  # The commit is abbreviated, or the server gives only whole branches.
            git(*fetch, "--tags", "origin")
        paths = git("-C", clone, "ls-tree", "-rz", "--name-only", source.content).split("\0")

        def text_of(path: str) -> str:
            return git("-C", clone, "cat-file", "blob", f"{source.content}:{path}")

        attributes = [each for each in paths if posixpath.basename(each) == ".gitattributes"]

        def own_text(name: str) -> str:
            path = posixpath.normpath(posixpath.join(source.subdirectory, name))
            return text_of(path) if path in paths else ""

        sources = declared.in_files(own_text)
        uses_lfs = any("filter=lfs" in text_of(each) for each in attributes)
    commit = Commit(uses_lfs, sources)
    notes.write(key, commit)
    return commit


def redirect(sources: Sequence[Source], copy: Path, env: MutableMapping[str, str]) -> str:
    """Let git read a copy of one repository, in which the names mean their pinned commits.

    The installers' own files stay as they are, because pip takes a commit in one requirement and
    its branch in another for a conflict. The result is the variable that has this setting.
    """
    address, inside = sources[0].address, ("-C", str(copy))
    git("clone", "-q", "--mirror", "--", address, str(copy))
    existing = git(*inside, "for-each-ref", "--format=%(refname)").split()
    for source in sources:
        try:
            git(*inside, "cat-file", "-e", source.content)
        except SourceError:  # No branch leads to it any more, but the server may still have it.
            git(*inside, "fetch", "-q", "origin", source.content)
        if source.revision != source.content:
            names = _references(source.revision or "")
            name = next((each for each in names if each in existing), names[0])
            git(*inside, "update-ref", name, source.content)
    git(*inside, "config", "uploadpack.allowAnySHA1InWant", "true")
    # Otherwise these two would find the branch without asking git.
    env.update(UV_NO_GITHUB_FAST_PATH="1", POETRY_SYSTEM_GIT_CLIENT="true")
    return configure(env, f"url.{copy.as_uri()}.insteadOf", address)


def expanded(text: str) -> str:
    """Return an address or a name with the values of its variables, as pip and uv write them."""
    return re.sub(r"\$\{(\w+)\}", lambda found: os.environ.get(found[1], found[0]), text)
