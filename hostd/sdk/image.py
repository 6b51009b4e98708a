"""Image: the recipe of a container's file system, one immutable step after another.

A recipe only records: it is resolved (files hashed, Dockerfiles read) when an app runs, by
``hostd/sdk/recipe.py``. In containers, where the imported module defines its images again, nothing
is ever resolved, so no method here touches a local file.
"""

from __future__ import annotations

import os
import sys

from hostd.errors import InvalidError
from hostd.sdk.arguments import checked, checked_class, path_text, refusing
from hostd.sdk.context import is_local, is_modal
from hostd.sdk.installers import Installers, conda_python, package_words, python_steps, step_fields
from hostd.sdk.objects import Shareable
from hostd.sdk.options import check_env, check_name, flag
from hostd.sdk.twin import also_awaited, both_waiting
from hostd.shared.default_image import DEBIAN_PYTHON

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from pathlib import Path, PurePath
    from types import TracebackType
    from typing import Any, Union

    from hostd.sdk.app import App
    from hostd.sdk.client import Client
    from hostd.sdk.local_files import LocalStep
    from hostd.sdk.secrets import Secret
    from hostd.sdk.waiting import Steps

    LocalPath = Union[str, Path]
    Ignore = Union[Sequence[str], Callable[[Path], bool]]
    StepRecord = Union[dict[str, object], LocalStep]

PYTHON = "python3"
"""Every image with Python has this name; ``python`` alone is missing on Debian."""
SOURCE_ROOT = "/root"
"""Where the user's modules lie in containers."""
_PLAIN = dict.fromkeys(map(ord, "+-.:=_/"), "a")
REQUIREMENTS_PATH = "/.hostd/requirements.txt"
WORDS_LENGTH_MAX = 100_000
"""Of ``extra_options``."""


@refusing("from_aws_ecr", "from_gcp_artifact_registry", "logs", "objects")
@checked_class
class Image(Installers, Shareable):
    """The steps of an image; every method returns a new Image with one more."""

    __slots__ = ("_built_id", "attached", "force_all", "import_error", "steps")

    def __init__(
        self,
        steps: tuple[StepRecord, ...],
        attached: tuple[LocalStep, ...] = (),
        *,
        force_all: bool = False,
    ) -> None:
        self.steps = steps
        self.attached = attached
        """What ``add_local_*`` lays over the image when a container starts."""
        self.force_all = flag("force_build", force_all)
        self.import_error: Exception | None = None
        """What ``imports()`` caught."""
        self._built_id: str | None = None

    @property
    def object_id(self) -> str | None:
        """For ``from_id``, of a snapshot or another finished image; None: it was not built yet."""
        first = self.steps[0]
        name = str(first.get("image", "")) if isinstance(first, dict) else ""
        is_finished = len(self.steps) == 1 and not self.attached
        return name if is_finished and name.startswith("im-") else self._built_id

    @property
    def client(self) -> Client:
        """Of the host that ``build`` asks."""
        from hostd.sdk.client import Client

        return Client.shared()

    def _shared_thing(self) -> tuple[Client, str]:
        """An image with steps is built first."""
        first = self.steps[0]
        name = str(first.get("image", "")) if isinstance(first, dict) else ""
        if len(self.steps) == 1 and not self.attached and name:
            return self.client, name
        return self.client, str(self.hydrate().object_id)

    # --- where images begin -------------------------------------------------------------------

    @staticmethod
    def debian_slim(python_version: str | None = None, force_build: bool = False) -> Image:
        """Debian stable with Python and pip; a version other than its own is conda-forge's.

        Under the name ``modal`` the default is the version of this program.
        """
        wanted = _default_python() if python_version is None else python_version
        if wanted not in (None, DEBIAN_PYTHON):
            return Image.micromamba(wanted, force_build=force_build)
        step: dict[str, object] = {"op": "from", "image": "debian_slim"}
        if python_version is not None:
            step["python_version"] = _python_version(python_version)
        return Image((step,), force_all=force_build)

    @staticmethod
    def micromamba(python_version: str | None = None, force_build: bool = False) -> Image:
        """Debian with a Python of conda-forge, or of the channel that the site names for it."""
        version = _default_python() if python_version is None else python_version
        wanted = "python" if version is None else conda_python(_python_version(version))
        base = Image(_from("debian_slim").steps, force_all=force_build)
        return base.micromamba_install(wanted, "pip")

    @staticmethod
    def from_registry(
        tag: str,
        secret: Secret | None = None,
        *,
        add_python: str | None = None,
        setup_dockerfile_commands: Sequence[str] = (),
        force_build: bool = False,
    ) -> Image:
        """An image of a registry, brought when it is not here yet.

        Args:
            tag: ``[host/]path:tag`` or with ``@sha256:…``; without a host it is Docker Hub's.
                Credentials are those of ``docker login``.
            secret: with ``REGISTRY_USERNAME`` and ``REGISTRY_PASSWORD``, instead of those.
            add_python: install this Python: the distribution's if it is that, else conda-forge's.
            setup_dockerfile_commands: run before that.
        """
        image = _from(tag)
        if secret is not None:
            if not hasattr(secret, "reference"):
                raise InvalidError(f"secret is {secret!r:.80}, expected a hostd.Secret")
            image = Image(({**image.steps[0], "secret": secret},))  # type: ignore[dict-item]  # a record
        image = Image(image.steps, force_all=force_build)
        if setup_dockerfile_commands:
            image = image.dockerfile_commands(setup_dockerfile_commands)
        return image._with_python(add_python)

    @staticmethod
    def from_name(name: str) -> Image:
        """A finished image, by its name; it is never built."""
        return _from(name)

    @also_awaited
    @staticmethod
    @checked
    def from_id(image_id: str) -> Image:
        """A finished image, by its id."""
        return _from(image_id)

    @staticmethod
    def from_scratch(force_build: bool = False) -> Image:
        """An empty image."""
        return Image(_from("scratch").steps, force_all=force_build)

    @staticmethod
    def from_dockerfile(
        path: LocalPath = "Dockerfile",
        *,
        context_dir: LocalPath | None = None,
        build_args: Mapping[str, str] | None = None,
        ignore: Ignore | None = None,
        target: str = "",
        add_python: str | None = None,
        force_build: bool = False,
    ) -> Image:
        """What a Dockerfile describes; COPY takes from ``context_dir`` (default: the current one).

        ``.dockerignore`` holds unless ``ignore`` is given; ``target`` names the stage to build, if
        it is not the last one.
        """
        from hostd.sdk.local_files import LocalDockerfile

        step = LocalDockerfile(
            path=absolute(path),
            context_dir=absolute(context_dir or "."),
            build_args=check_env("build_args", dict(build_args or {})),
            ignore=ignore,
            target=target,
        )
        return Image((step,), force_all=force_build)._with_python(add_python)

    # --- steps that run commands --------------------------------------------------------------

    def apt_install(
        self,
        *packages: str | Sequence[str],
        force_build: bool = False,
        env: Mapping[str, str | None] | None = None,
        secrets: Sequence[object] = (),
        gpu: object = None,
    ) -> Image:
        """Install Debian packages."""
        own = step_fields("apt_install", env, secrets, gpu=gpu)
        names = " ".join(_quoted(package_words("apt_install", packages, sort=False)))
        if not names:
            return self
        if not is_modal():  # Modal's brings what they recommend, and keeps the lists.
            names = f"--no-install-recommends {names} && rm -rf /var/lib/apt/lists/*"
        command = f"apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y {names}"
        return self._then(run_step(command, force=force_build, **own))

    def pip_install(  # noqa: PLR0913 - Modal's keywords
        self,
        *packages: str | Sequence[str],
        find_links: str | None = None,
        index_url: str | None = None,
        extra_index_url: str | None = None,
        pre: bool = False,
        extra_options: str = "",
        force_build: bool = False,
        env: Mapping[str, str | None] | None = None,
        secrets: Sequence[object] = (),
        gpu: object = None,
    ) -> Image:
        """Install Python packages with pip, as one layer."""
        own = step_fields("pip_install", env, secrets, gpu=gpu)
        names = package_words("pip_install", packages)
        if not names:
            return self
        options = pip_options(find_links, index_url, extra_index_url, pre=pre, extra=extra_options)
        return self._then(run_step([*_pip(), *options, *names], force=force_build, **own))

    def pip_install_from_requirements(  # noqa: PLR0913 - Modal's keywords
        self,
        requirements_txt: LocalPath,
        find_links: str | None = None,
        *,
        index_url: str | None = None,
        extra_index_url: str | None = None,
        pre: bool = False,
        extra_options: str = "",
        force_build: bool = False,
        env: Mapping[str, str | None] | None = None,
        secrets: Sequence[object] = (),
        gpu: object = None,
    ) -> Image:
        """Install what a requirements file lists; its content is a part of the layer's key."""
        from hostd.sdk.local_files import LocalCopy

        own = step_fields("pip_install_from_requirements", env, secrets, gpu=gpu)
        options = pip_options(find_links, index_url, extra_index_url, pre=pre, extra=extra_options)
        command = [*_pip(), *options, "-r", REQUIREMENTS_PATH]
        return self._then(
            LocalCopy.of_requirements(absolute(requirements_txt), REQUIREMENTS_PATH),
            run_step(command, force=force_build, **own),
        )

    def pip_install_private_repos(
        self, *repositories: str, git_user: str, secrets: Sequence[object] = (), **options: Any
    ) -> Image:
        """Install ``github.com/…`` or ``gitlab.com/…``; ``options`` as of ``pip_install``.

        The secrets have ``GITHUB_TOKEN`` or ``GITLAB_TOKEN``.
        """
        hosts = sorted({each.partition("/")[0] for each in repositories})
        if not secrets or not hosts or set(hosts) - {"github.com", "gitlab.com"}:
            raise InvalidError(
                f"pip_install_private_repos was given {repositories!r:.80}, expected github.com/…"
                " or gitlab.com/…, and secrets= with GITHUB_TOKEN or GITLAB_TOKEN"
            )
        # git asks a helper for the token, which so stays out of pip's records in the image.
        env = {**(options.pop("env", None) or {}), "GIT_CONFIG_COUNT": str(len(hosts))}
        for number, host in enumerate(hosts):
            answer = f'echo "password=${host[:-4].upper()}_TOKEN"'
            env[f"GIT_CONFIG_KEY_{number}"] = f"credential.https://{host}.helper"
            env[f"GIT_CONFIG_VALUE_{number}"] = f"!f() {{ {answer}; }}; f"
        urls = [f"git+https://{git_user}@{each}" for each in repositories]
        return self.apt_install("git").pip_install(urls, secrets=secrets, env=env, **options)

    def run_commands(
        self,
        *commands: str | Sequence[str],
        force_build: bool = False,
        env: Mapping[str, str | None] | None = None,
        secrets: Sequence[object] = (),
        volumes: Mapping[Any, object] | None = None,
        gpu: object = None,
    ) -> Image:
        """Run shell commands, one layer each."""
        own = step_fields("run_commands", env, secrets, volumes=volumes, gpu=gpu)
        lines = flat("run_commands", commands)
        image = self._with_uv(lines)
        return image._then(*(run_step(line, force=force_build, **own) for line in lines))

    def dockerfile_commands(
        self,
        *commands: str | Sequence[str],
        context_files: Mapping[str, LocalPath] | None = None,
        context_dir: LocalPath | None = None,
        ignore: Ignore | None = None,
        build_args: Mapping[str, str] | None = None,
        force_build: bool = False,
    ) -> Image:
        """Further steps in the words of a Dockerfile."""
        from hostd.sdk.local_files import LocalDockerfile

        lines = flat("dockerfile_commands", commands)
        if not lines:
            return self
        step = LocalDockerfile(
            text="\n".join(lines) + "\n",
            context_dir=absolute(context_dir or "."),
            build_args=check_env("build_args", dict(build_args or {})),
            ignore=ignore,
            files={name: absolute(path) for name, path in (context_files or {}).items()},
        )
        # A Dockerfile step cannot be forced itself; a forced step before it has the same effect.
        forced = (run_step(["true"], force=True),) if force_build else ()
        return self._with_uv(lines)._then(*forced, step)

    # --- steps that change the configuration --------------------------------------------------

    def env(self, variables: Mapping[str, str]) -> Image:
        """Set environment variables."""
        return self._then({"op": "env", "variables": check_env("Image.env", variables)})

    def workdir(self, path: str | PurePath) -> Image:
        """Change the working directory."""
        return self._then({"op": "workdir", "path": path_text(path)})

    def entrypoint(self, entrypoint_commands: Sequence[str]) -> Image:
        """Set the entrypoint."""
        return self._then({"op": "entrypoint", "args": _list("entrypoint", entrypoint_commands)})

    def cmd(self, cmd: Sequence[str]) -> Image:
        """Set the default command."""
        return self._then({"op": "cmd", "args": _list("cmd", cmd)})

    def shell(self, shell_commands: Sequence[str]) -> Image:
        """Set the shell of later ``run_commands``."""
        return self._then({"op": "shell", "args": _list("shell", shell_commands)})

    # --- local files --------------------------------------------------------------------------

    def add_local_file(
        self, local_path: LocalPath, remote_path: str | PurePath, *, copy: bool = False
    ) -> Image:
        """Add a file: to the image with ``copy``, else to every container when it starts."""
        from hostd.sdk.local_files import LocalCopy

        remote = _remote("add_local_file", remote_path)
        if remote.endswith("/"):
            remote += os.path.basename(absolute(local_path))
        return self._add(LocalCopy.of_file(absolute(local_path), remote), copy=copy)

    def add_local_dir(
        self,
        local_path: LocalPath,
        remote_path: str | PurePath,
        *,
        copy: bool = False,
        ignore: Ignore = (),
    ) -> Image:
        """Add a directory's content; ``ignore`` takes dockerignore patterns or a predicate."""
        from hostd.sdk.local_files import LocalCopy

        remote = _remote("add_local_dir", remote_path).rstrip("/") or "/"
        return self._add(LocalCopy.of_directory(absolute(local_path), remote, ignore), copy=copy)

    def add_local_python_source(
        self, *modules: str, copy: bool = False, ignore: Ignore | None = None
    ) -> Image:
        """Add Python modules or packages that can be imported here, by name."""
        from hostd.sdk.local_files import LocalCopy

        image = self
        for module in flat("add_local_python_source", modules):
            image = image._add(LocalCopy.of_module(module, SOURCE_ROOT, ignore), copy=copy)
        return image

    # --- in the user's module -----------------------------------------------------------------

    @both_waiting
    def build(self, app: App | None = None) -> Steps[Image]:
        """Build it now, not at its first use; the finished image. Images belong to no app."""
        from hostd.sdk.building import build_whole_steps
        from hostd.sdk.client import Client

        return _from((yield from build_whole_steps(Client.shared(), self, verbose=False)))

    @both_waiting
    def hydrate(self) -> Steps[Image]:
        """Build it now, unless it was built; the image itself."""
        if self.object_id is None:
            yield from self.build.steps()
        return self

    @both_waiting
    def publish(self, name: str, *, client: Client | None = None) -> Steps[None]:
        """Build it and give it a name, for ``from_name``."""
        from hostd.sdk.building import build_whole_steps

        name = check_name("image", name)
        yield from build_whole_steps(client or self.client, self, verbose=False, name=name)

    @both_waiting
    def get_dashboard_url(self) -> Steps[str]:
        """Its page in the web UI; it is built for that."""
        from hostd.sdk.dashboard import page_url

        yield from self.hydrate.steps()
        return page_url(None, f"/images/{self.object_id}")

    def pipe(self, func: Callable[..., Image], *args: Any, **kwargs: Any) -> Image:
        """``func(image, *args, **kwargs)``, in a chain of calls."""
        return func(self, *args, **kwargs)

    def imports(self) -> Imports:
        """Guard imports that only work in this image: ``with image.imports(): import torch``.

        Here an ImportError is swallowed; in a container it is raised for functions of this image.
        """
        return Imports(self)

    # --- inside -------------------------------------------------------------------------------

    def _then(self, *steps: StepRecord) -> Image:
        if self.attached:
            last = self.attached[-1].describe()
            raise InvalidError(
                f"a build step comes after {last}, which is added only when a container starts",
                hint="put add_local_* last, or write copy=True to make it a part of the image",
            )
        return Image(self.steps + steps, force_all=self.force_all)

    def _for_bytecode(self) -> Image:
        from hostd.sdk.pythons.image_choice import for_bytecode

        return for_bytecode(self)

    def _with_uv(self, lines: list[str]) -> Image:
        """Modal's ``debian_slim`` has uv; ours gets it before the first command that names it."""
        first = self.steps[0]
        if not is_modal() or not isinstance(first, dict) or first["image"] != "debian_slim":
            return self
        words = {word for line in lines for word in line.replace(";", " ").split()}
        step = run_step("command -v uv || python3 -m pip install uv", force=False)
        return self._then(step) if words & {"uv", "uvx"} and step not in self.steps else self

    def _with_python(self, version: str | None) -> Image:
        if version is None:
            return self
        return self._then(*python_steps(_python_version(version)))

    def _add(self, files: LocalStep, *, copy: bool) -> Image:
        if copy:
            return self._then(files)
        return Image(self.steps, (*self.attached, files), force_all=self.force_all)

    def __reduce__(self) -> tuple[Any, ...]:
        # In a pickle an image is only a mark; its local files stay on the client.
        return Image, (tuple(step for step in self.steps if isinstance(step, dict)),)

    def __repr__(self) -> str:
        return f"<hostd.Image of {len(self.steps)} steps>"


class Imports:
    """See ``Image.imports``."""

    __slots__ = ("_image",)

    def __init__(self, image: Image) -> None:
        self._image = image

    def __enter__(self) -> None:
        pass

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool:
        if not isinstance(error, Exception if is_modal() else ImportError):
            return False
        if not isinstance(error, ImportError):
            from hostd.sdk.modal_names.differences import warn

            warn(f"image.imports() let {error!r} pass; it is raised in the image's containers")
        if not is_local():
            self._image.import_error = error
        return True


def _from(reference: str) -> Image:
    if (
        not isinstance(reference, str)
        or not reference.isprintable()
        or not 0 < len(reference) <= 512
    ):
        raise InvalidError(f"image reference is {reference!r:.80}, expected a name, a tag or an id")
    return Image(({"op": "from", "image": reference},))


def _default_python() -> str | None:
    return f"{sys.version_info[0]}.{sys.version_info[1]}" if is_modal() else None


def _python_version(given: str) -> str:
    parts = given.removesuffix("t").split(".") if isinstance(given, str) else []
    if len(parts) not in (2, 3) or not all(part.isdigit() for part in parts):
        raise InvalidError(f'python_version is {given!r:.80}, expected a text such as "3.11"')
    return given


def flat(what: str, given: Sequence[Any]) -> list[str]:
    """Texts and lists of texts as one list."""
    flat: list[str] = []
    for item in given:
        if not isinstance(item, (str, list, tuple)):
            raise InvalidError(f"{what} was given {item!r:.80}, expected texts")
        flat.extend([item] if isinstance(item, str) else item)
    for text in flat:
        if not isinstance(text, str) or not text.strip():
            raise InvalidError(f"{what} was given {text!r:.80}, expected texts")
    return flat


def _list(what: str, given: Sequence[str]) -> list[str]:
    if isinstance(given, str) or not all(isinstance(word, str) for word in given):
        raise InvalidError(f'{what} is {given!r:.80}, expected a list of texts such as ["/bin/sh"]')
    return list(given)


def _quoted(words: list[str]) -> list[str]:
    if all(word.isascii() and word.translate(_PLAIN).isalnum() for word in words):
        return words  # Every usual name; shlex costs a millisecond in every container.
    import shlex

    return [shlex.quote(word) for word in words]


def run_step(command: str | list[str], *, force: bool, **fields: object) -> dict[str, object]:
    """A command for the shell, or a program with its arguments, as a step."""
    step: dict[str, object] = {"op": "run", **fields}
    step["command" if isinstance(command, str) else "args"] = command
    if flag("force_build", force):
        step["force"] = True
    return step


def _pip() -> list[str]:
    return [PYTHON, "-m", "pip", "install"]


def pip_options(
    find_links: str | None,
    index_url: str | None,
    extra_index_url: str | None,
    *,
    pre: bool,
    extra: str,
) -> list[str]:
    """The flags of ``pip install``."""
    options = []
    for name, value in (
        ("--find-links", find_links),
        ("--index-url", index_url),
        ("--extra-index-url", extra_index_url),
    ):
        if value is not None:
            options += [name, value]
    if pre:
        options.append("--pre")
    if extra:
        options += _words("extra_options", extra)
    return options


def _words(what: str, text: str) -> list[str]:
    """What a shell would take for words."""
    import shlex

    if len(text) > WORDS_LENGTH_MAX:
        raise InvalidError(f"{what} has {len(text)} characters, at most {WORDS_LENGTH_MAX} go")
    try:
        return shlex.split(text)
    except ValueError as error:
        raise InvalidError(f"{what} is {text!r:.80}: {str(error).lower()}") from None


def absolute(path: LocalPath) -> str:
    """A local path, relative to the directory that is current when the image is defined."""
    return os.path.abspath(os.path.expanduser(os.fspath(path)))


def _remote(what: str, path: str | PurePath) -> str:
    text = path_text(path)
    if not text.startswith("/") or "\0" in text:
        raise InvalidError(f"{what}: remote path {text!r:.80} is not absolute")
    if ".." in text.split("/"):
        raise InvalidError(f"{what}: remote path {text!r:.80} contains ..")
    return text
