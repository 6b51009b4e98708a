"""Local files that an image or a container will have: recorded here, read only when an app runs.

Cheap to import, because images are defined in containers again. The reading is in
``hostd/sdk/source.py``.
"""

from __future__ import annotations

import os

from hostd.errors import InvalidError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Union

    from hostd.sdk.image import Ignore
    from hostd.sdk.source import Entry
    from hostd.sdk.upload import Contents


class LocalCopy:
    """A file, a directory or a Python module that goes to a place in containers."""

    __slots__ = ("_ignore", "_kind", "_local", "_remote")

    def __init__(self, kind: str, local: str, remote: str, ignore: Ignore | None) -> None:
        self._kind = kind
        self._local = local
        self._remote = remote
        self._ignore = ignore

    @classmethod
    def of_file(cls, local: str, remote: str) -> LocalCopy:
        """One file to exactly this path."""
        return cls("file", local, remote, None)

    @classmethod
    def of_text(cls, local: str, remote: str) -> LocalCopy:
        """One text file to exactly this path, as UTF-8."""
        return cls("text file", local, remote, None)

    @classmethod
    def of_requirements(cls, local: str, remote: str) -> LocalCopy:
        """A requirements file to exactly this path, and beside it those that it includes."""
        return cls("requirements file", local, remote, None)

    @classmethod
    def of_optional_text(cls, local: str, remote: str) -> LocalCopy:
        """The same as ``of_text``, but nothing is copied if the file does not exist."""
        return cls("optional file", local, remote, None)

    @classmethod
    def of_conda_file(cls, local: str, remote: str) -> LocalCopy:
        """A file of conda to exactly this path, and beside it the requirements that it includes."""
        return cls("conda file", local, remote, None)

    @classmethod
    def of_directory(cls, local: str, remote: str, ignore: Ignore) -> LocalCopy:
        """The content of a directory below this path."""
        return cls("directory", local, remote, ignore)

    @classmethod
    def of_module(cls, module: str, remote: str, ignore: Ignore | None) -> LocalCopy:
        """A module or package, by its import name, below this path."""
        return cls("module", module, remote, ignore)

    def describe(self) -> str:
        """What a message calls it."""
        return f"{self._kind} {self._local}"

    def entries(self) -> list[Entry]:
        """Its files, as they are now.

        Raises:
            InvalidError: there is no such file, directory or module.
        """
        from hostd.sdk import source

        if self._kind == "file":
            return [source.one_file(self._local, self._remote)]
        if self._kind == "optional file" and not os.path.exists(self._local):
            return []
        if self._kind == "conda file":
            from hostd.sdk.projects import conda_files

            return conda_files.entries(self._local, self._remote)
        if self._kind in ("text file", "optional file"):
            from hostd.sdk.text_files import read_text

            entry = source.one_file(self._local, self._remote)
            return [entry._replace(data=read_text(self._local).encode())]
        if self._kind == "requirements file":
            from hostd.sdk.projects import requirements

            return requirements.entries(self._local, self._remote)
        if self._kind == "directory":
            return source.directory(self._local, self._remote, self._ignore)
        return source.named_module(self._local, self._remote, self._ignore)

    def resolve(self, contents: Contents) -> dict[str, object]:
        """The build step; the files' content is noted for upload."""
        from hostd.sdk.source import times_of

        entries = self.entries()
        files = contents.describe(entries)
        return {"op": "copy", "files": files, "times_ns": times_of(entries)}


class LocalDockerfile:
    """A Dockerfile, or some instructions of one, and the directory that COPY takes from."""

    __slots__ = (
        *("_build_args", "_context_dir", "_files", "_ignore", "_path", "_target", "_text"),
        "leaves_out",
    )

    def __init__(
        self,
        *,
        path: str | None = None,
        text: str = "",
        context_dir: str,
        build_args: dict[str, str],
        ignore: Ignore | None,
        target: str = "",
        files: dict[str, str] | None = None,
    ) -> None:
        self._files = files or {}
        """More files of the context: their paths in it, and here."""
        self._path = path
        self._target = target
        self._text = text
        self._context_dir = context_dir
        self._build_args = build_args
        self._ignore = ignore
        self.leaves_out: Callable[[str], bool] = lambda _: False
        """Says which paths of the context a job's own rules exclude, beside ``.dockerignore``."""

    def describe(self) -> str:
        """What a message calls it."""
        return f"Dockerfile {self._path}" if self._path else "dockerfile commands"

    def entries(self, names: tuple[str, ...] | None = None) -> list[Entry]:
        """The files of its context that it may copy, or those with these names."""
        from hostd.sdk import source
        from hostd.sdk.context_names import context_names

        if names is None:
            names = context_names(self._content())
        found = source.build_context(self._context_dir, self._path, self._ignore, names)
        more = {name.lstrip("/"): local for name, local in self._files.items()}
        found = [
            entry for entry in found if not (entry.remote in more or self.leaves_out(entry.remote))
        ]
        return found + [source.one_file(local, name) for name, local in more.items()]

    @property
    def is_configuring(self) -> bool:
        """Whether it may give the image an entrypoint or a default command."""
        words = self._text.upper().split()
        return self._path is not None or any(w in words for w in ("FROM", "ENTRYPOINT", "CMD"))

    def resolve(self, contents: Contents, *, whole: bool = False) -> dict[str, object]:
        """The build step; the context's content is noted for upload.

        Args:
            contents: takes the files.
            whole: also files that the text cannot name, since a base image's ONBUILD may.
        """
        from hostd.sdk.context_names import EVERYTHING, context_names
        from hostd.sdk.source import context_times

        text = self._content()
        names = EVERYTHING if whole else context_names(text)
        step: dict[str, object] = {"op": "dockerfile", "text": text}
        entries = self.entries(names)
        step["context"] = contents.describe(entries)
        step["times_ns"] = context_times(self._context_dir, entries)
        step["build_args"] = self._build_args
        if names != EVERYTHING:
            step["is_partial"] = True
        if self._target:
            step["target"] = self._target
        return step

    def _content(self) -> str:
        from hostd.sdk.text_files import read_text
        from hostd.sdk.transfer.outer_links import announce_path

        if self._path is not None:
            announce_path(self._path)
        try:
            return self._text if self._path is None else read_text(self._path)
        except InvalidError as error:
            raise InvalidError(f"Dockerfile {error.text}", hint=error.hint) from None


class ProjectDependencies:
    """The dependencies that a ``pyproject.toml`` lists, installed with pip."""

    __slots__ = ("_extras", "_fields", "_force", "_options", "_path")

    def __init__(
        self,
        path: str,
        extras: list[str],
        options: list[str],
        *,
        force: bool,
        fields: dict[str, object],
    ) -> None:
        self._fields = fields
        self._path = path
        self._extras = extras
        self._options = options
        self._force = force

    def describe(self) -> str:
        """What a message calls it."""
        return f"dependencies of {self._path}"

    def entries(self) -> list[Entry]:
        """None: only the names of packages reach the host."""
        return []

    def resolve(self, contents: Contents) -> dict[str, object]:
        """The build step.

        Raises:
            InvalidError: the file cannot be read, or has no such extra.
        """
        from hostd.sdk.projects.project_dependencies import project_dependencies

        names = project_dependencies(self._path, self._extras)
        command = ["python3", "-m", "pip", "install", *self._options, *names]
        args = command if names else ["true"]
        return {"op": "run", "args": args, "force": self._force, **self._fields}


if TYPE_CHECKING:
    from hostd.sdk.build_call import BuildCall
    from hostd.sdk.projects.steps import ProjectStep

    LocalStep = Union[LocalCopy, LocalDockerfile, ProjectDependencies, BuildCall, ProjectStep]
