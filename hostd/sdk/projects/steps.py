"""A step of an image that sees a project's files, and what decides whether it runs again."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any

from hostd.sdk.source import Entry
from hostd.shared import project_inputs

if TYPE_CHECKING:
    from hostd.sdk.image import StepRecord
    from hostd.sdk.projects.credentials import Credentials
    from hostd.sdk.upload import Contents

GIT_TIMEOUT_S = 20.0


class Sources:
    """The files that steps get, by their paths from the project's root."""

    def __init__(self, root: str, remote: str, entries: dict[str, Entry]) -> None:
        self.root, self.remote, self.entries = root, remote, entries
        self.replaced: dict[str, str] = {}
        """That of the report of the latest step that this client has built or found."""

    def relative(self, path: str, start: str | None = None) -> str:
        """Return a local path as it is written from the root, or from another local directory."""
        return os.path.relpath(path, start or self.root).replace(os.sep, "/")

    def add_text(self, path: str, text: str) -> None:
        """Give the steps this content for a file, even if the job leaves that file out."""
        self.entries[path] = Entry(path, "", data=text.encode())

    @cached_property
    def own(self) -> dict[str, str]:
        """The directory of each of the user's packages, by its name."""
        from hostd.sdk.projects.packages import own_packages

        return own_packages(self.root, self.entries)

    def layout(self) -> list[str]:
        """Return the packages, because an editable install has a fixed list of them."""
        packages = {path[:-12] for path in self.entries if path.endswith("/__init__.py")}
        return sorted(each for each in packages if posixpath.dirname(each) not in packages)

    def digests(self, paths: Sequence[str], contents: Contents) -> dict[str, str]:
        """Return the present values for the ``inputs`` of a step's report."""
        from hostd.sdk.source import times_of

        def file_digest(path: str) -> str | None:
            entry = self.entries.get(path)
            if entry is None or entry.kind != "file":
                return None
            return str(contents.describe([entry])[0]["digest"])

        read = (self.entries[path]._replace(remote=path) for path in paths if path in self.entries)
        times_ns = times_of(read)
        entries = {
            path: None
            if each.kind == "dir"
            else project_inputs.Entry(each.mode, each.target, times_ns.get(path, 0))
            for path, each in self.entries.items()
        }
        return project_inputs.input_digests(paths, entries, file_digest)

    def git_tag(self) -> str:
        """Return the nearest tag that looks like a version, or a version that stands for none."""
        import subprocess

        command = ["git", "describe", "--tags", "--abbrev=0", "--match", "*[0-9].[0-9]*"]
        try:
            done = subprocess.run(
                command, cwd=self.root, capture_output=True, timeout=GIT_TIMEOUT_S
            )
        except (OSError, subprocess.SubprocessError):
            return "v0.0.0"
        return done.stdout.decode(errors="replace").strip() or "v0.0.0"


class ProjectStep:
    """Stands for a ``SetUpProject`` among the steps of an image; ``building.py`` sends it.

    Args:
        plan: the fields of a ``ProjectPlan``, without its root.
        identity: a digest of what is known beforehand to decide the result.
    """

    def __init__(
        self, title: str, plan: Mapping[str, Any], sources: Sources, identity: str
    ) -> None:
        self.title, self.sources, self.identity = " ".join(title.split())[:1_000], sources, identity
        self.plan = {"root": sources.remote, **plan}
        self.shortcut: tuple[StepRecord, ...] | None = None
        """Steps that do the same without the files, unless a dependency asks for an own package."""
        self.fallback: tuple[StepRecord, ...] = ()
        """These replace the shortcut in an image whose pip is too old for it."""
        self.credentials: Credentials | None = None
        self.pins: list[dict[str, object]] = []
        """The Pin records of its repositories and addresses."""
        self.offered: list[str] = []
        """The local wheels and archives among which it chooses. A new one may be the best."""
        self.needs_cuda = False
        """Whether the image is for work that has a GPU."""

    def describe(self) -> str:
        """Return what a message calls it."""
        return self.title

    def entries(self) -> list[Entry]:
        """Return nothing, because no file of the project stays in the image."""
        return []

    def resolve(self, contents: Contents) -> dict[str, object]:
        """Return the step without its files, in which form it only asks the cache."""
        identity = self.identity
        if self.offered:
            identity = project_inputs.digest_of(identity, self.offered)
        return {
            "op": "project",
            "title": self.title,
            "plan": self.plan,
            "identity": identity,
            "times_ns": {},
            **({"pins": self.pins} if self.pins else {}),
        }
