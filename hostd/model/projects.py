"""The build step that sets a project up with its own tool, and what that step reports."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from hostd.model.base import AbsolutePath, EnvMap, Record, Reply
from hostd.model.files import FileTimes, SourceFile
from hostd.model.pins import Pins
from hostd.shared.limits import ATTACHED_MAX

_Version = Annotated[str, Meta(pattern=r"^[0-9]{1,3}\.[0-9]{1,3}$")]


class ProjectPlan(Record, frozen=True, kw_only=True):
    """What the step does. ``hostd/runner/project`` carries it out."""

    tool: Literal["uv", "script", "pip", "poetry", "conda", "pixi", "setup"]
    root: AbsolutePath
    """The path of the project's files, both in the step and in the image's containers."""
    directory: str = "."
    """The tool runs in this directory below the root."""
    file: str = ""
    """The path from there to uv's lock, a script, conda's file or pixi's manifest."""
    command: str = ""
    """The shell command of the tool ``setup``."""
    arguments: list[str] = []
    """Further arguments of ``pip install`` or ``uv sync``."""
    extras: list[str] = []
    """The extras of the package, or the environment of pixi."""
    groups: list[str] = []
    package: Literal["none", "required", "optional"] = "none"
    """Whether the directory itself is installed. An optional package may fail to build."""
    lists_itself: bool = False
    """The arguments install the directory too."""
    own: dict[str, str] = {}
    """The directory of each package among the files. No index is asked for these names."""
    unplaced: dict[str, str] = {}
    """The files of a uv or pixi project name no source for these own packages."""
    installer: Literal["any", "uv", "pip"] = "any"
    """Which of the two reads the files correctly. With ``any``, pip tries what uv refuses."""
    has_index: bool = False
    """The project names an index for uv, which must come before those of the site."""
    build_needs: list[str] = []
    """If there are any, these are installed first, and the package is built without isolation."""
    build_constraints: list[str] = []
    conda_specs: list[str] = []
    """The Python that replaces the one in conda's file."""
    cuda_version: str = ""
    """conda and pixi solve for a driver of this version."""
    cuda_architectures: list[_Version] = []
    """The compute capabilities of the lab's GPUs. Without any, the step is offered no nvcc."""
    nvcc_version: _Version = "12.9"
    """The nvcc for a build that has no PyTorch with CUDA."""
    uv_version: str = ""
    """A version specifier for uv itself."""
    is_lenient: bool = False
    """Keep the image's Python and the lock as they are, as ``--requirements`` does."""
    variables: EnvMap = {}
    """The image gets these besides those of the environment's activation."""


class SetUpProject(Record, frozen=True, kw_only=True, tag_field="op", tag="project"):
    """Install a project's environment, or run a command on its files. It must be the last step.

    The files are in no layer and no key. The step reports which of them it has read, and the client
    changes ``identity`` when one of those has changed.
    """

    title: Annotated[str, Meta(max_length=1_000)]
    plan: ProjectPlan
    identity: Annotated[str, Meta(max_length=128)]
    files: list[SourceFile] | None = None
    """Their paths begin with a slash, which stands for the root. With None, the build only looks
    into the cache, and otherwise fails with the field ``needs_files``."""
    times_ns: FileTimes | UnsetType = UNSET
    """As in ``Copy``. A look-up sends an empty one if its files would come with times."""
    git_tag: str = ""
    """The version for build backends that ask git. It is not a part of the key."""
    secrets: Annotated[list[str], Meta(max_length=ATTACHED_MAX)] = []
    """The step gets their variables. The log hides the values, and the layer may not have them."""
    secret_env: EnvMap = {}
    """The same from the request's own ``secrets``, as in ``CommandStep``."""
    known_hosts: str | None = None
    """If given, git uses the request's SSH agent ``default``, and trusts these host keys."""
    pins: Pins = []
    """As in ``Run``."""
    owner: str = ""
    """The daemon sets this. It cannot check an identity, so each user has a separate cache."""


class ProjectReport(Reply, frozen=True, kw_only=True):
    """What a ``SetUpProject`` step has found out."""

    inputs: dict[str, str] = {}
    """The SHA-256 of each file that it depends on; for a directory, that of its sorted names.
    Keys that begin with a slash stand for other facts, which ``project_inputs.py`` describes."""
    replaced: dict[str, str] = {}
    """This step or an earlier one has changed or deleted these paths of the image. A sent file
    gives way to that if it still has this ``sent_form`` (``project_inputs.py``)."""
    variables: EnvMap = {}
    """The step has added these to the image's configuration."""
    warnings: list[str] = []
