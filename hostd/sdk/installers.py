"""Ways to install packages into an image beside pip: uv, pyproject.toml, Poetry, conda.

uv and what installs conda's packages are no part of the image: they lie with the packages that
builds share.
"""

from __future__ import annotations

import os

from hostd.sdk.arguments import checked_class
from hostd.sdk.attached import attached_fields
from hostd.sdk.context import is_modal
from hostd.sdk.options import check_env, gpu_wishes, ignore, number

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from pathlib import Path
    from typing import Any, TypeVar, Union

    from hostd.sdk.local_files import LocalDockerfile

    LocalPath = Union[str, Path]
    Self = TypeVar("Self", bound="Installers")

PROJECT = "/.uv"
"""Where ``uv_sync`` puts the project's files and its environment."""
CONDA = "/opt/conda"
"""Where ``micromamba_install`` puts its packages."""
FUNCTION_TIMEOUT_S = 3_600
"""What ``runner/build_step.py`` gives a function unless its step names a timeout."""
STEP_S_MAX = 86_400
"""The longest that a host lets a build step run."""
_TOOL = """set -e
tag=$(%(python)s -c 'import sysconfig as s; print(s.get_config_var("SOABI"))')
tool=${UV_CACHE_DIR:-/tmp/uv}-%(name)s-$tag
if [ ! -x "$tool/%(program)s" ] && [ ! -d "$tool/%(program)s" ]; then
    new=$(mktemp -d "$tool.XXXXXX")
    # A virtual environment that uv has made has no pip, but the Python behind it may.
    with_pip=$(%(python)s -c 'import importlib.util as u, sys
print(sys.executable if u.find_spec("pip") else sys._base_executable)')
    "$with_pip" -m pip install -q --target "$new" %(packages)s < /dev/null
    mv -T "$new" "$tool" 2>/dev/null || rm -rf "$new"
fi
"""
"""Installs a tool beside the image when it is not there."""
_WITH_PIP_AND_UV = f"""
[ ! -d {PROJECT}/.venv ] || "$tool/bin/uv" pip install -q --no-config -p {PROJECT}/.venv pip
[ ! -d {PROJECT}/.venv ] || command -v uv > /dev/null || cp "$tool/bin/uv" {PROJECT}/.venv/bin"""
"""Later steps install with these. The image's own pip belongs to another Python."""


def step_fields(
    what: str, env: Any, secrets: Any, *, gpu: object, volumes: Any = None
) -> dict[str, object]:
    """What one build step gets; ``recipe.build_request`` resolves secrets and volumes.

    Raises:
        InvalidError: a keyword has a wrong value.
    """
    fields = attached_fields(what, secrets, volumes or {})
    if gpu is not None and (gpu or not is_modal()):
        fields["gpu"] = gpu_wishes(what, gpu)
    return {**fields, "env": check_env("env", env)} if env else fields


def package_words(what: str, packages: Sequence[Any], *, sort: bool = True) -> list[str]:
    """Return the arguments of an installer, given as packages and as options of its tool.

    An option may stand in one text with its value, or behind a package. Packages are sorted, so
    that their order does not change the layer's key, unless an option makes the order matter.

    Raises:
        InvalidError: an argument is no text, or its quotes are not closed.
    """
    from hostd.sdk.image import _words, flat

    given = flat(what, packages)
    if not any(" -" in f" {text}" for text in given):
        return sorted(given) if sort else given
    words = []
    for text in given:
        # A requirement may have spaces and quotes of its own, so only the options are split.
        package, dash, options = f" {text}".partition(" -")
        words += [package.strip()] if package.strip() else []
        words += _words(what, f"-{options}") if dash else []
    return words


def _titled(title: str, script: str) -> str:
    """Return the script with the first line by which the build's log and errors name its step."""
    return f"#: {' '.join(title.split())}\n{script}"


def uv_command(arguments: Sequence[str], version: str | None, before: str = "") -> str:
    """A shell command that runs uv, after the lines of ``before``."""
    import shlex

    version = None if version == "latest" else version
    script = _TOOL % {
        "python": "python3",
        "name": shlex.quote(version or "newest"),
        "program": "bin/uv",
        "packages": "uv" if version is None else shlex.quote(f"uv=={version}"),
    }
    words = shlex.join(arguments)
    return _titled(f"uv {words}", f'{script}{before}"$tool/bin/uv" {words}')


def _uv_pip_command(arguments: Sequence[str], version: str | None) -> str:
    """Return a command that installs for the image's ``python3``, also in a virtual environment."""
    # With UV_PYTHON set, a step cannot use the wheel store (``build/wheels.py``).
    chosen = (
        "python3 -c 'import sys; sys.exit(sys.prefix != sys.base_prefix)'"
        ' || export UV_PYTHON="${UV_PYTHON:-$(command -v python3)}"\n'
    )
    words = ["pip", "install", "--system", "--break-system-packages", *arguments]
    return uv_command(words, version, chosen)


def conda_command(arguments: Sequence[str]) -> str:
    """A shell command that installs conda packages; its input is ``conda_step.py``."""
    import shlex

    # Not the Python that was installed by this itself: it may have no pip.
    find = f'python=$(PATH=$(echo "$PATH" | sed s,{CONDA}/bin:,,) command -v python3)\n'
    script = _TOOL % {
        "python": '"$python"',
        "name": "conda",
        "program": "rattler",
        "packages": "py-rattler pyyaml",
    }
    run = 'PYTHONPATH="$tool" "$python" -'
    return f"{find}{script}{run} {' '.join(map(shlex.quote, arguments))}"


@checked_class
class Installers:
    """What ``Image`` has of them; each gives a new image with more steps."""

    __slots__ = ()

    def _then(self: Self, *steps: Any) -> Self:
        raise NotImplementedError

    def _for_bytecode(self: Self) -> Self:
        raise NotImplementedError

    def uv_pip_install(  # noqa: PLR0913 - Modal's keywords
        self: Self,
        *packages: str | Sequence[str],
        requirements: Sequence[LocalPath] | None = None,
        find_links: str | None = None,
        index_url: str | None = None,
        extra_index_url: str | None = None,
        pre: bool = False,
        extra_options: str = "",
        uv_version: str | None = None,
        force_build: bool = False,
        env: Mapping[str, str | None] | None = None,
        secrets: Sequence[object] = (),
        gpu: object = None,
    ) -> Self:
        """Install Python packages with uv, as one layer."""
        from hostd.sdk.image import absolute, pip_options, run_step
        from hostd.sdk.local_files import LocalCopy

        own = step_fields("uv_pip_install", env, secrets, gpu=gpu)
        names = package_words("uv_pip_install", packages)
        copies = []
        for place, path in enumerate(requirements or ()):
            name = os.path.basename(path)
            if name.endswith((".toml", ".py", ".cfg")):  # uv tells these formats by their names.
                remote = f"/.hostd/requirements-{place}/{name}"
                copies.append(LocalCopy.of_text(absolute(path), remote))
            else:
                remote = f"/.hostd/requirements-{place}.txt"
                copies.append(LocalCopy.of_requirements(absolute(path), remote))
            names += ["-r", remote]
        if not names:
            return self
        options = pip_options(
            find_links, index_url, extra_index_url, pre=False, extra=extra_options
        )
        options += ["--prerelease", "allow"] if pre else []
        command = _uv_pip_command(["--compile-bytecode", *options, *names], uv_version)
        return self._then(*copies, run_step(command, force=force_build, **own))

    def uv_sync(  # noqa: PLR0913 - Modal's keywords
        self: Self,
        uv_project_dir: LocalPath = "./",
        *,
        force_build: bool = False,
        groups: Sequence[str] | None = None,
        extras: Sequence[str] | None = None,
        frozen: bool = True,
        extra_options: str = "",
        uv_version: str | None = None,
        env: Mapping[str, str | None] | None = None,
        secrets: Sequence[object] = (),
        gpu: object = None,
    ) -> Self:
        """Install what a project's ``pyproject.toml`` and ``uv.lock`` say, without the project."""
        from hostd.sdk.image import _words, absolute, run_step
        from hostd.sdk.local_files import LocalCopy

        own = step_fields("uv_sync", env, secrets, gpu=gpu)
        folder = absolute(uv_project_dir)
        lock = LocalCopy.of_text if frozen and not is_modal() else LocalCopy.of_optional_text
        copies = [
            copy(os.path.join(folder, name), f"{PROJECT}/{name}")
            for copy, name in ((LocalCopy.of_text, "pyproject.toml"), (lock, "uv.lock"))
        ]
        arguments = ["sync", "--project", PROJECT, "--no-install-workspace", "--compile-bytecode"]
        # Modal resolves a project without a lock file, even with its default of frozen=True.
        is_frozen = frozen and (not is_modal() or os.path.exists(os.path.join(folder, "uv.lock")))
        arguments += ["--frozen"] if is_frozen else []
        arguments += [word for name in groups or () for word in ("--group", name)]
        arguments += [word for name in extras or () for word in ("--extra", name)]
        arguments += _words("extra_options", extra_options)
        activate = f'ENV VIRTUAL_ENV={PROJECT}/.venv PATH="{PROJECT}/.venv/bin:$PATH"\n'
        return self._then(
            *copies,
            run_step(
                uv_command(arguments, uv_version) + _WITH_PIP_AND_UV, force=force_build, **own
            ),
            _instructions(activate),
        )

    def pip_install_from_pyproject(  # noqa: PLR0913 - Modal's keywords
        self: Self,
        pyproject_toml: LocalPath,
        optional_dependencies: Sequence[str] = (),
        *,
        find_links: str | None = None,
        index_url: str | None = None,
        extra_index_url: str | None = None,
        pre: bool = False,
        extra_options: str = "",
        force_build: bool = False,
        env: Mapping[str, str | None] | None = None,
        secrets: Sequence[object] = (),
        gpu: object = None,
    ) -> Self:
        """Install the dependencies that a ``pyproject.toml`` lists, and those of its extras."""
        from hostd.sdk.image import absolute, pip_options
        from hostd.sdk.local_files import ProjectDependencies

        options = pip_options(find_links, index_url, extra_index_url, pre=pre, extra=extra_options)
        path = absolute(pyproject_toml)
        extras = list(optional_dependencies)
        own = step_fields("pip_install_from_pyproject", env, secrets, gpu=gpu)
        return self._then(ProjectDependencies(path, extras, options, force=force_build, fields=own))

    def poetry_install_from_file(  # noqa: PLR0913 - Modal's keywords
        self: Self,
        poetry_pyproject_toml: LocalPath,
        poetry_lockfile: LocalPath | None = None,
        *,
        ignore_lockfile: bool = False,
        force_build: bool = False,
        with_: Sequence[str] = (),
        without: Sequence[str] = (),
        only: Sequence[str] = (),
        poetry_version: str | None = None,
        env: Mapping[str, str | None] | None = None,
        secrets: Sequence[object] = (),
        gpu: object = None,
    ) -> Self:
        """Install what a Poetry project depends on, without the project."""
        from hostd.sdk.image import absolute, run_step
        from hostd.sdk.local_files import LocalCopy

        own = step_fields("poetry_install_from_file", env, secrets, gpu=gpu)
        project = absolute(poetry_pyproject_toml)
        copies = [LocalCopy.of_text(project, "/.poetry/pyproject.toml")]
        if not ignore_lockfile:
            lock = poetry_lockfile or os.path.join(os.path.dirname(project), "poetry.lock")
            copies.append(LocalCopy.of_text(absolute(lock), "/.poetry/poetry.lock"))
        wanted = "poetry" if poetry_version in (None, "latest") else f"poetry=={poetry_version}"
        options = [
            f"--{flag}={','.join(names)}"
            for flag, names in (("with", with_), ("without", without), ("only", only))
            if names
        ]
        install = " ".join(["poetry install --no-root --no-interaction", *options])
        return self._then(
            *copies,
            run_step(_uv_pip_command([wanted], None), force=force_build),
            run_step(
                f"cd /.poetry && POETRY_VIRTUALENVS_CREATE=false {install}",
                force=force_build,
                **own,
            ),
        )

    def micromamba_install(
        self: Self,
        *packages: str | Sequence[str],
        spec_file: LocalPath | None = None,
        channels: Sequence[str] = (),
        force_build: bool = False,
        env: Mapping[str, str | None] | None = None,
        secrets: Sequence[object] = (),
        gpu: object = None,
    ) -> Self:
        """Install conda packages, and those of an environment file, into ``/opt/conda``.

        The file may also be a list of specifications, an explicit list or a lock file of
        conda-lock. Channels are names or addresses; conda-forge supplies what they lack.
        """

        from hostd.sdk.image import absolute
        from hostd.sdk.local_files import LocalCopy

        own = step_fields("micromamba_install", env, secrets, gpu=gpu)
        names = package_words("micromamba_install", packages)
        if not names and spec_file is None:
            return self
        copies = []
        file = ""
        if spec_file is not None:
            file = "/.hostd/environment.yml"
            copies.append(LocalCopy.of_conda_file(absolute(spec_file), file))
        title = " ".join(["micromamba install", *(["--file", file] if file else []), *names])
        command = _titled(title, conda_command([CONDA, ",".join(channels), file, *names]))
        steps = _conda_steps(command, f"CONDA_PREFIX={CONDA} ", force=force_build, **own)
        return self._then(*copies, *steps)

    def run_function(  # noqa: PLR0913 - Modal's keywords
        self: Self,
        raw_f: Callable[..., Any],
        *,
        env: Mapping[str, str | None] | None = None,
        secrets: Sequence[object] = (),
        volumes: Mapping[Any, object] | None = None,
        gpu: object = None,
        cpu: object = None,
        memory: object = None,
        timeout: float | None = None,
        force_build: bool = False,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        include_source: bool = True,
    ) -> Self:
        """Call a function while the image is built: what it writes is a layer.

        It is called again when its source, a function or plain value of its module that it uses, or
        an argument changes. It fails after ``timeout`` seconds, and after a day at the latest.
        """
        from hostd.sdk.build_call import BuildCall

        ignore("run_function", cpu=cpu, memory=memory)
        if not include_source or (timeout or 0) > STEP_S_MAX:
            from hostd.sdk.modal_names import differences

            differences.ignore("run_function", include_source=include_source)
            if (timeout or 0) > STEP_S_MAX:
                differences.warn(f"run_function: timeout is {timeout}, a step has {STEP_S_MAX} s")
        env = {**(env or {}), **({"HOSTD_AS_MODAL": "1"} if is_modal() else {})}
        if timeout is not None and timeout != FUNCTION_TIMEOUT_S:
            timeout = min(timeout, STEP_S_MAX)
            env["HOSTD_STEP_TIMEOUT_S"] = str(number("timeout", timeout, 0.01, STEP_S_MAX))
        own = step_fields("run_function", env, secrets, volumes=volumes, gpu=gpu)
        call = BuildCall(raw_f, tuple(args), dict(kwargs or {}), fields=own, force=force_build)
        return (self._for_bytecode() if call.is_sent_as_bytecode else self)._then(call)


def _instructions(text: str) -> LocalDockerfile:
    """Return a step that runs these lines of a Dockerfile, which need no local files."""
    from hostd.sdk.local_files import LocalDockerfile

    return LocalDockerfile(text=text, context_dir="/", build_args={}, ignore=None)


def conda_python(version: str) -> str:
    """The package of a Python: ``3.12``, ``3.12.4``, or ``3.14t`` without the GIL."""
    return f"python-freethreading={version[:-1]}" if version.endswith("t") else f"python={version}"


def python_steps(wanted: str) -> tuple[dict[str, object], LocalDockerfile]:
    """Steps that install the distribution's Python; conda-forge's too if that is not the one."""
    conda = conda_command([CONDA, "", "", conda_python(wanted), "pip"])
    script = _SYSTEM_PYTHON.replace("WANTED", wanted) + conda
    return _conda_steps(_titled(f"install Python {wanted}", script), "", force=False)


def _conda_steps(
    command: str, variables: str, *, force: bool, **own: object
) -> tuple[dict[str, object], LocalDockerfile]:
    from pathlib import Path

    from hostd.sdk.image import run_step

    step = run_step(command, force=force, **own)
    step["heredoc"] = Path(__file__).with_name("conda_step.py").read_text("utf-8")
    activate = f'ENV {variables}PATH="{CONDA}/bin:$PATH"\n'
    return step, _instructions(activate)


_SYSTEM_PYTHON = """set -e
if command -v apt-get > /dev/null; then
    apt-get update
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \\
        python3 python3-pip python3-venv
    rm -rf /var/lib/apt/lists/*
elif command -v apk > /dev/null; then
    apk add --no-cache python3 py3-pip
elif command -v dnf > /dev/null; then
    dnf install -y python3 python3-pip
    dnf clean all
else
    echo "add_python: this image has no apt, apk or dnf" >&2
    exit 1
fi < /dev/null
# The image is the environment: pip may install into it (PEP 668).
rm -f /usr/lib*/python3*/EXTERNALLY-MANAGED
found=$(python3 -c 'import sys; print("%d.%d" % sys.version_info[:2])')
if [ "$found" = WANTED ]; then
    exit 0
elif ! getconf GNU_LIBC_VERSION > /dev/null 2>&1; then
    echo "add_python: this image has Python $found, and no glibc for another version" >&2
    exit 1
fi
"""
