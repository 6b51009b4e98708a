"""The steps of a build in the form that is executed and hashed, and the planner that makes them.

A planned step has the *work* that changes files (or none) and the image configuration that holds
after it. Work is complete: shells are applied, variables expanded, sources matched. What it needs
from the image itself (users, links, whether a destination is a directory) is left to the executor.
"""

from __future__ import annotations

import posixpath
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import msgspec

from hostd.build.copying import AnySource, CopyWork, RemoteSource
from hostd.build.mounts import Mount
from hostd.build.passwords.finding import passwords_in
from hostd.errors import InvalidError
from hostd.fs.tree import too_deep
from hostd.model import Healthcheck, ImageConfig
from hostd.model import Mount as ClusterMount
from hostd.shared.addresses import hide_passwords
from hostd.shared.limits import PATH_CHARS_MAX, TREE_DEPTH_MAX

DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""Of images that set none, as Docker has it."""
TEXT_CHARACTERS_MAX = 1_000
"""Of a step in logs and in an image's history."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wishes:
    """What a step of the SDK wants of the cluster; fields as in ``model.images.CommandStep``."""

    mounts: tuple[ClusterMount, ...]
    gpu: tuple[str, ...]
    environment: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RunWork:
    """A command in a container on what was built so far."""

    args: tuple[str, ...]
    stdin: bytes | None = None
    script: bytes | None = None
    """A heredoc with ``#!``: put where SCRIPT_PATH says, and run instead of ``args``."""
    build_args: tuple[tuple[str, str], ...] = ()
    """ARG values in scope: environment of the command, part of the key, not of the image."""
    env: tuple[tuple[str, str], ...] = ()
    """The same from the SDK; unlike those, they win over the image's own."""
    unkeyed: tuple[tuple[str, str], ...] = ()
    """Docker's predefined proxy arguments: environment that is not even part of the key."""
    mounts: tuple[Mount, ...] = ()
    wishes: Wishes | None = None
    has_network: bool = True
    has_sdk: bool = False
    """The runner and the SDK are at LIB_TARGET (``hostd/runtime``)."""
    identity: str = ""
    """Stands for arguments, input and mounts in the key, when it is given."""
    is_project: bool = False
    """The step sets a project up: it runs as root, and leaves a report (``projects.py``)."""
    lacks_files: bool = False
    """The client has not sent the project's files, so the step can only come from the cache."""
    package_cache: str = ""
    """Which of the user's caches for installers it gets (``pins.py``); no part of the key."""


SCRIPT_PATH = "/run/hostd/heredoc"


@dataclass(frozen=True, slots=True, kw_only=True)
class DirectoryWork:
    """A directory that must be there (WORKDIR)."""

    path: str
    owner: str = ""


Work = RunWork | CopyWork | DirectoryWork


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedStep:
    """One step, with the image configuration that holds after it."""

    text: str
    """As people read it: one line."""
    config: ImageConfig
    work: Work | None = None
    force: bool = False
    """Do not use the cache for this step and those after it."""
    warning: str = ""
    position: tuple[int, int] | None = None
    """Line and column in the Dockerfile that it came from."""
    passwords: tuple[str, ...] = ()
    """Those in the addresses of its instruction and of the variables that it sees."""

    @property
    def has_credentials(self) -> bool:
        """Whether its result may depend on a secret, an SSH agent or a password."""
        mounts = self.work.mounts if isinstance(self.work, RunWork) else ()
        return bool(self.passwords) or any(mount.kind in ("secret", "ssh") for mount in mounts)

    @property
    def has_cache_mount(self) -> bool:
        """Whether it is a command with a cache mount."""
        mounts = self.work.mounts if isinstance(self.work, RunWork) else ()
        return any(mount.kind == "cache" for mount in mounts)

    @property
    def sources(self) -> Sequence[AnySource]:
        """All files that it takes from elsewhere."""
        if isinstance(self.work, CopyWork):
            return self.work.sources
        if isinstance(self.work, RunWork):
            return [mount.files for mount in self.work.mounts if mount.files is not None]
        return ()


class Planner:
    """Collects steps and follows what they do to the configuration."""

    def __init__(self, config: ImageConfig) -> None:
        self.config = config
        self.steps: list[PlannedStep] = []
        self._has_own_cmd = False

    def add(
        self,
        text: str,
        *,
        work: Work | None = None,
        force: bool = False,
        warning: str = "",
        position: tuple[int, int] | None = None,
    ) -> None:
        """Append a step; the configuration is the one that holds now."""
        self.steps.append(
            PlannedStep(
                text=shorten(hide_passwords(text)),
                config=self.config,
                work=work,
                force=force,
                warning=warning,
                position=position,
                passwords=self._passwords(text, work),
            )
        )

    def _passwords(self, text: str, work: Work | None) -> tuple[str, ...]:
        texts, variables = [text], self.config.env
        if isinstance(work, RunWork):
            variables = {**dict(work.build_args), **variables, **dict(work.env)}
            is_pickle = work.has_sdk and not work.is_project
            inputs = (work.script, None if is_pickle else work.stdin)
            texts += [*work.args, *(each.decode(errors="replace") for each in inputs if each)]
        elif isinstance(work, CopyWork):
            texts += [str(each.origin) for each in work.sources if isinstance(each, RemoteSource)]
        return passwords_in(texts, variables)

    def shell_args(self, command: str) -> tuple[str, ...]:
        """A command in shell form, as arguments for the shell in force."""
        return (*self.config.shell, command)

    def absolute(self, path: str) -> str:
        """A path as seen from the working directory, without ``.`` and ``..``."""
        return clean_path(posixpath.join(self.config.workdir, path))

    def set_env(self, variables: Mapping[str, str]) -> None:
        """Set environment variables.

        Raises:
            InvalidError: a name with ``=`` in it, or a NUL character.
        """
        for name, value in variables.items():
            if not name or "=" in name or "\0" in name + value:
                raise InvalidError(f"variable {name!r} cannot be in an environment")
        self._change(env={**self.config.env, **variables})

    def set_workdir(self, path: str) -> DirectoryWork | None:
        """Change the working directory; the work that makes it, or None for the root."""
        self._change(workdir=self.absolute(path))
        if self.config.workdir == "/":
            return None
        return DirectoryWork(path=self.config.workdir, owner=self.config.user)

    def set_user(self, user: str) -> None:
        """Change the user.

        Raises:
            InvalidError: it is empty or has more than one colon.
        """
        if not user or user.count(":") > 1 or any(character.isspace() for character in user):
            raise InvalidError(f"user is {user!r}, expected name[:group] or numbers")
        self._change(user=user)

    def set_entrypoint(self, args: Sequence[str]) -> None:
        """Change the entrypoint; a command that the base brought goes with it, as Docker has it."""
        cmd = self.config.cmd if self._has_own_cmd else ()
        self._change(entrypoint=tuple(args), cmd=cmd)

    def set_cmd(self, args: Sequence[str]) -> None:
        """Change the default command."""
        self._has_own_cmd = True
        self._change(cmd=tuple(args))

    def set_labels(self, labels: Mapping[str, str]) -> None:
        """Set labels."""
        self._change(labels={**self.config.labels, **labels})

    def set_exposed(self, ports: Sequence[str]) -> None:
        """Note ports."""
        self._change(exposed=tuple(dict.fromkeys((*self.config.exposed, *ports))))

    def set_volumes(self, paths: Sequence[str]) -> None:
        """Note paths that Docker would mount volumes at."""
        self._change(volumes=tuple(dict.fromkeys((*self.config.volumes, *paths))))

    def set_stop_signal(self, signal: str) -> None:
        """Note the signal that ends the main process politely."""
        self._change(stop_signal=signal)

    def set_healthcheck(self, check: Healthcheck) -> None:
        """Note Docker's health check."""
        self._change(healthcheck=check)

    def add_trigger(self, instruction: str) -> None:
        """Note an instruction for Dockerfiles that start from this image."""
        self._change(onbuild=(*self.config.onbuild, instruction))

    def take_triggers(self) -> tuple[str, ...]:
        """The instructions that the base left for us; they are not handed on."""
        triggers = self.config.onbuild
        if triggers:
            self._change(onbuild=())
        return triggers

    def set_shell(self, args: Sequence[str]) -> None:
        """Change the shell of later commands.

        Raises:
            InvalidError: it is empty.
        """
        if not args:
            raise InvalidError("shell is empty, expected a program and its arguments")
        self._change(shell=tuple(args))

    def _change(self, **changes: object) -> None:
        self.config = msgspec.structs.replace(self.config, **changes)


def clean_path(path: str) -> str:
    """An absolute path without ``.``, ``..`` and repeated slashes.

    Raises:
        InvalidError: it holds a NUL character or a name of more than 255 bytes, or is too long.
    """
    cleaned = "/" + posixpath.normpath("/" + path).lstrip("/")
    names = cleaned.split("/")
    if cleaned.count("/") > TREE_DEPTH_MAX + 1:  # The last name may be that of a file.
        raise too_deep(cleaned.encode(errors="replace"))
    is_too_long = len(path) > PATH_CHARS_MAX
    if is_too_long or "\0" in cleaned or any(len(name.encode()) > 255 for name in names):
        raise InvalidError(f"path {path[:80]!r} cannot be a path of an image")
    return cleaned


def shorten(text: str) -> str:
    """The text on one line, cut to what a log line can show."""
    line = " ".join(text.split("\n")).strip()
    return line if len(line) <= TEXT_CHARACTERS_MAX else line[: TEXT_CHARACTERS_MAX - 1] + "…"
