"""Recipes become plans: the base they start from, their steps, and the keys of their layers.

A layer's key is ``blake3(parent key ‖ work ‖ content of copied files ‖ what the work sees of user,
workdir and environment)``. The parent of the first one is the base image's id, which is made of
content itself. Modification times, site settings, labels and default commands are in no key of a
layer: a changed ``CMD`` runs nothing again. The last key adds the final configuration and names the
image.
"""

from __future__ import annotations

import base64
import binascii
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import assert_never

import msgspec
from blake3 import blake3

from hostd.build import dockerfile, evaluation, outline, pins, projects, source_times
from hostd.build.context import Context
from hostd.build.copying import AnySource, CopyWork, Entry, Source, entry_of
from hostd.build.dockerfile import Instruction
from hostd.build.lines import LogicalLine
from hostd.build.mounts import Mount
from hostd.build.settings import ArgumentScope
from hostd.build.steps import DirectoryWork, PlannedStep, Planner, RunWork, Wishes, Work, clean_path
from hostd.errors import DockerfileError, InvalidError
from hostd.ids import ImageId
from hostd.model import (
    Call,
    Cmd,
    Copy,
    Dockerfile,
    Entrypoint,
    Env,
    Expose,
    From,
    ImageConfig,
    Label,
    Recipe,
    Run,
    Shell,
    Step,
    User,
    Workdir,
)
from hostd.model.projects import SetUpProject
from hostd.runtime.logs.mask import Mask
from hostd.runtime.spec import LIB_TARGET

KEY_VERSION = b"hostd layer 2\0"
"""Changed when the meaning of a step changes: every layer is made again."""
SOURCE_TARGET = "/run/hostd/source"
"""What a called function's source lies below, with the path that it has in its own containers."""
CALLER = f"{LIB_TARGET}/hostd/runner/build_step.py"
STEPS_MAX = 2_000
"""Of one stage, triggers and volumes included."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BaseRequest:
    """The image that a recipe starts from."""

    image: str
    python_version: str | None = None
    position: tuple[int, int] | None = None
    """In the Dockerfile; None for a recipe of the SDK."""


class Plan:
    """A recipe whose Dockerfile is parsed. The bases are known at once, steps need their config.

    Stages are those of the Dockerfile that the recipe begins with; any other recipe has one. Steps
    of the SDK that follow a Dockerfile belong to its target.
    """

    def __init__(self, recipe: Recipe, architecture: str = "") -> None:
        self._recipe = recipe
        self._architecture = architecture
        self._stages: Sequence[outline.StageText] = ()
        self._escape = "\\"
        self._contexts: dict[int, Context] = {}
        self._scopes: dict[outline.Origin, ArgumentScope] = {}
        """The ARGs of the stages that are planned."""
        self.target = 0
        """The stage that becomes the image."""
        first = recipe.steps[0]
        if isinstance(first, Dockerfile):
            script = dockerfile.parse(first.text)
            self._escape = script.escape
            self._stages = outline.stages_of(script, first.build_args, first.target, architecture)
            self.target = outline.target_of(self._stages, first.target)
        elif not isinstance(first, From):
            raise InvalidError("a recipe begins with from or dockerfile")

    def base(self, stage: int | None = None) -> BaseRequest | int:
        """What a stage (the target, if none is named) starts from: an image, or another stage."""
        first = self._recipe.steps[0]
        if isinstance(first, From):
            return BaseRequest(image=first.image, python_version=first.python_version)
        text = self._stages[self.target if stage is None else stage]
        outline.check_platform(text, self._escape, self._architecture)
        if isinstance(text.base, int):
            return text.base
        return BaseRequest(image=text.base, position=text.instruction.line.position(0))

    def name(self, stage: int) -> str:
        """What logs call a stage; "" where there is no other."""
        if len(self._stages) < 2:
            return ""
        return self._stages[stage].name or f"stage-{stage}"

    def steps(self, config: ImageConfig, stage: int | None = None) -> list[PlannedStep]:
        """All steps of a stage (the target, if none is named) on a base with this configuration.

        A stage that is based on another must be planned after it, because it inherits its ARGs.

        Raises:
            DockerfileError: with line and column.
            InvalidError: a step of the SDK cannot be meant.
        """
        number = self.target if stage is None else stage
        planner = Planner(config)
        first = self._recipe.steps[0]
        if isinstance(first, Dockerfile):
            self._plan_stage(first, self._stages[number], planner)
            if number == self.target:
                evaluation.warn_unused(planner, first.build_args, self._all_declared())
        if number == self.target:
            for step in self._recipe.steps[1:]:
                _plan_step(step, planner, self._architecture)
        if len(planner.steps) > STEPS_MAX:
            raise InvalidError(f"more than {STEPS_MAX} steps")
        return _with_hidden_passwords(_with_own_caches(planner.steps))

    def _plan_stage(self, step: Dockerfile, text: outline.StageText, planner: Planner) -> None:
        outline.check_platform(text, self._escape, self._architecture)
        # Of stages with one name, the nearest before this one.
        ordered = [*self._stages[text.number :], *self._stages[: text.number]]
        earlier = {each.name: each.number for each in ordered if each.name}
        evaluate = partial(
            evaluation.plan_instructions,
            planner=planner,
            context=self._context(step),
            build_args=step.build_args,
            outer=text.arguments,
            stages=outline.Stages(earlier, text.number),
            inherited=self._scopes.get(text.base),
        )
        triggers = "\n".join(planner.take_triggers())
        at = text.instruction.line.position(0)
        instructions = [_trigger(each, at) for each in dockerfile.parse(triggers).instructions]
        if step.is_partial and any(map(_takes_context, instructions)):
            error = text.instruction.problem("ONBUILD of the base image needs the whole context")
            error.fields["needs_context"] = True
            raise error
        self._scopes[text.number] = evaluate([*instructions, *text.body], escape=self._escape)

    def _context(self, step: Dockerfile) -> Context:
        known = self._contexts.get(id(step))
        if known is None:
            known = self._contexts[id(step)] = Context(step.context, _times_of(step))
        return known

    def _all_declared(self) -> set[str]:
        """The names of all ARGs of the Dockerfile, also of stages that are not built."""
        names = set(self._stages[0].arguments)
        for stage in self._stages:
            for instruction in stage.body:
                if instruction.keyword == "ARG":
                    words = instruction.words(escape=self._escape)
                    names.update(word.text.partition("=")[0] for word in words)
        return names


def _with_own_caches(steps: list[PlannedStep]) -> list[PlannedStep]:
    """Keep what installers cache of copied wheels and archives from builds with other ones."""
    copied: list[str] = []
    changed = list(steps)
    for number, step in enumerate(steps):
        if isinstance(step.work, CopyWork):
            copied += pins.package_files(step.sources)
        elif isinstance(step.work, RunWork):
            bound = [] if step.work.is_project else pins.package_files(step.sources)
            changed[number] = replace(step, work=pins.with_package_files(step.work, copied + bound))
    return changed


def _with_hidden_passwords(steps: list[PlannedStep]) -> list[PlannedStep]:
    """Hide a password also where it stands alone, as in the ARG that an address refers to."""
    if not (passwords := {each for step in steps for each in step.passwords}):
        return steps
    mask = Mask({f"PASSWORD_{number}": each for number, each in enumerate(passwords)})
    return [replace(step, text=mask.hide_text(step.text)) for step in steps]


class _TriggerLine(LogicalLine):
    """A line of another Dockerfile: for errors it stands where this one's FROM does."""

    def position(self, offset: int) -> tuple[int, int]:
        return self.pieces[0][1:]

    def problem(self, text: str, *, offset: int = 0, hint: str | None = None) -> DockerfileError:
        return super().problem(f"ONBUILD: {text}", hint=hint)


def _trigger(instruction: Instruction, at: tuple[int, int]) -> Instruction:
    return replace(instruction, line=_TriggerLine(instruction.line.text, ((0, *at),)))


def _takes_context(trigger: Instruction) -> bool:
    """Whether a trigger can ask for files of the context."""
    if trigger.keyword in ("COPY", "ADD"):
        return not trigger.has_flag("from")
    return any(flag.name == "mount" for flag in trigger.flags)


def parse_recipe(recipe: Recipe, architecture: str = "") -> Plan:
    """Read a recipe as far as it can be read without its base.

    Raises:
        DockerfileError: with line and column.
        InvalidError: it begins with neither from nor dockerfile.
    """
    if any(isinstance(step, SetUpProject) for step in recipe.steps[:-1]):
        raise InvalidError("project must be the last step of a recipe")
    return Plan(recipe, architecture)


def _plan_step(step: Step, planner: Planner, architecture: str) -> None:
    match step:
        case From():
            raise InvalidError("from stands in the middle of a recipe")
        case Dockerfile():
            _plan_commands(step, planner, architecture)
        case Run():
            _plan_run(step, planner)
        case Call():
            _plan_call(step, planner)
        case SetUpProject():
            files = _copy_work(Copy(files=step.files or [], times_ns=step.times_ns)).sources[0]
            title = projects.without_values(step.title)
            work = pins.with_pins(projects.work_of(step, files, _secret_mounts(step)), step.pins)
            # The step's program sees to the project's wheels, which change more often.
            work = pins.with_package_files(work, pins.package_files([files], with_wheels=False))
            planner.set_labels(pins.labels_of(step.pins))
            planner.add(f"RUN {title}", work=work)
        case Copy():
            planner.add(_copy_text(step), work=_copy_work(step))
        case _:
            _plan_config(step, planner)


def _plan_config(
    step: Env | Workdir | User | Entrypoint | Cmd | Label | Expose | Shell, planner: Planner
) -> None:
    work: Work | None = None
    match step:
        case Env():
            planner.set_env(step.variables)
            text = "ENV " + " ".join(f"{name}={value}" for name, value in step.variables.items())
        case Workdir():
            work = planner.set_workdir(step.path)
            text = f"WORKDIR {step.path}"
        case User():
            planner.set_user(step.user)
            text = f"USER {step.user}"
        case Entrypoint():
            planner.set_entrypoint(step.args)
            text = f"ENTRYPOINT {_json(step.args)}"
        case Cmd():
            planner.set_cmd(step.args)
            text = f"CMD {_json(step.args)}"
        case Label():
            planner.set_labels(step.labels)
            text = "LABEL " + " ".join(f"{name}={value}" for name, value in step.labels.items())
        case Expose():
            planner.set_exposed(step.ports)
            text = "EXPOSE " + " ".join(step.ports)
        case Shell():
            planner.set_shell(step.args)
            text = f"SHELL {_json(step.args)}"
        case _:
            assert_never(step)
    planner.add(text, work=work)


def _json(args: Sequence[str]) -> str:
    return msgspec.json.encode(list(args)).decode()


def _plan_commands(step: Dockerfile, planner: Planner, architecture: str) -> None:
    """``dockerfile_commands``: instructions without FROM, on what there is."""
    script = dockerfile.parse(step.text)
    scope = evaluation.plan_instructions(
        script.instructions,
        planner,
        context=Context(step.context, _times_of(step)),
        build_args=step.build_args,
        outer=outline.platform_arguments(architecture),
        escape=script.escape,
        stages=outline.Stages({}, 0),
    )
    evaluation.warn_unused(planner, step.build_args, scope.declared)


def _plan_run(step: Run, planner: Planner) -> None:
    if (step.command is None) == (step.args is None) or step.args == []:
        raise InvalidError("run needs exactly one of command and args")
    if step.command is not None:
        first_line = step.command.partition("\n")[0]
        shown = first_line.removeprefix("#: ") if first_line.startswith("#: ") else step.command
        args, text = planner.shell_args(step.command), f"RUN {shown}"
    else:
        args = tuple(step.args or ())
        text = f"RUN {_json(args)}"
    if any("\0" in arg for arg in args):
        raise InvalidError("run has a NUL character in its command")
    stdin = None if step.heredoc is None else step.heredoc.encode()
    env = tuple(sorted(step.env.items()))
    work = RunWork(
        args=args, stdin=stdin, env=env, mounts=_secret_mounts(step), wishes=_wishes(step)
    )
    is_lookup = pins.is_lookup(step.pins)
    if is_lookup:
        stdin = msgspec.json.encode({"known_hosts": step.known_hosts})
        agent = () if step.known_hosts is None else (projects.AGENT,)
        work = replace(work, stdin=stdin, mounts=(*work.mounts, *agent))
    planner.set_labels(pins.labels_of(step.pins))
    planner.add(text, work=pins.with_pins(work, step.pins), force=step.force or is_lookup)


def _wishes(step: Run | Call) -> Wishes | None:
    if not (step.mounts or step.gpu):
        return None
    return Wishes(mounts=tuple(step.mounts), gpu=tuple(step.gpu), environment=step.environment)


def _secret_mounts(step: Run | Call | SetUpProject) -> tuple[Mount, ...]:
    return tuple(
        Mount(kind="secret", target="", id=secret_id, variable=name, is_required=True)
        for name, secret_id in sorted(step.secret_env.items())
    )


def _plan_call(step: Call, planner: Planner) -> None:
    try:
        data = base64.b64decode(step.data, validate=True)
    except binascii.Error as error:
        raise InvalidError("call: data is no base64") from error
    files = _copy_work(Copy(files=step.files)).sources[0]
    work = RunWork(
        args=("python3", CALLER, f"{SOURCE_TARGET}/root", step.module, step.function),
        stdin=data,
        env=tuple(sorted({**step.env, "HOSTD_IS_REMOTE": "1"}.items())),
        mounts=(
            Mount(kind="bind", target=SOURCE_TARGET, files=files, read_only=True),
            *_secret_mounts(step),
        ),
        wishes=_wishes(step),
        has_sdk=True,
        identity=step.identity,
    )
    planner.add(f"CALL {step.module}.{step.function}", work=work, force=step.force)


def _times_of(step: Copy | Dockerfile) -> Mapping[str, int] | None:
    return None if step.times_ns is msgspec.UNSET else step.times_ns


def _copy_work(step: Copy) -> CopyWork:
    """Files with final paths are the contents of a directory that lies over the root."""
    entries: dict[str, Entry] = {}
    times_ns = _times_of(step)
    for file in step.files:
        path = clean_path(file.path)
        if not file.path.startswith("/") or path == "/":
            raise InvalidError(f"copy: path is {file.path!r}, expected an absolute path of a file")
        if path in entries:
            raise InvalidError(f"copy: {file.path!r} stands twice")
        entries[path] = entry_of(file, path[1:], times_ns.get(file.path) if times_ns else None)
    ordered = tuple(entries[path] for path in sorted(entries))
    source = Source(
        name="", is_directory=True, entries=ordered, has_client_times=times_ns is not None
    )
    return CopyWork(sources=(source,), destination="/", into_directory=True, owner=step.owner)


def _copy_text(step: Copy) -> str:
    if len(step.files) == 1:
        return f"COPY {step.files[0].path}"
    return f"COPY {len(step.files)} files"


# --- keys -----------------------------------------------------------------------------------------


def base_key(image_id: ImageId | None) -> str:
    """The key that the first layer grows from; None: the empty image."""
    return _hash(b"base", image_id or "scratch")


def layer_keys(
    base: str,
    steps: Sequence[PlannedStep],
    *,
    earlier: Sequence[PlannedStep] = (),
    person: str = "",
) -> list[str]:
    """For each step the key of the files after it; steps without work repeat the one before.

    Sources of other stages must have been bound (``binding.py``): their content is in the keys.

    Args:
        earlier: the steps that have led to ``base``.
        person: whose cache mounts and credentials the steps get. What they make of them is that
            person's too.
    """
    keys: list[str] = []
    key = base
    follows_timed_files = source_times.has_timed_files(earlier)
    for step in steps:
        if step.work is not None:
            facts = [key, _canonical(step.work, step.config)]
            follows_timed_files = follows_timed_files or source_times.has_timed_files([step])
            if source_times.depends_on_times(step, follows_timed_files=follows_timed_files):
                facts.append("real times")
            if step.has_cache_mount:
                facts.append({"caches of": person})
            # The identity of a project's step has its owner already.
            is_project = isinstance(step.work, RunWork) and step.work.is_project
            if step.has_credentials and not is_project:
                facts.append({"credentials of": person})
            key = _hash(b"layer", facts)
        keys.append(key)
    return keys


def image_key(layer: str, config: ImageConfig) -> str:
    """The key of a finished image: its files and its configuration."""
    return _hash(b"image", [layer, config])


def _canonical(work: Work, config: ImageConfig) -> object:
    match work:
        case RunWork(wishes=wishes) if wishes:
            return (_canonical(replace(work, wishes=None), config), wishes)
        case RunWork(identity=identity) if identity:
            kind = "project" if work.is_project else "call"
            return (kind, identity, work.env, sorted(config.env.items()), config.user)
        case RunWork():
            return (
                "run",
                work.args,
                work.stdin,
                work.script,
                work.build_args,
                sorted(config.env.items()),
                config.user,
                config.workdir,
                *([[_canonical_mount(each) for each in work.mounts]] if work.mounts else []),
                *([] if work.has_network else ["no network"]),
                *([{"env": work.env}] if work.env else []),
            )
        case CopyWork():
            sources = [_canonical_source(source) for source in work.sources]
            target = (work.destination, work.into_directory, work.owner, work.mode, work.unpack)
            return ("link" if work.is_linked else "copy", sources, target)
        case DirectoryWork():
            return ("directory", work.path, work.owner)


def _canonical_mount(mount: Mount) -> tuple[object, ...]:
    """What a step can see of a mount; contents of caches and secrets are no part of a key."""
    files = None if mount.files is None else _canonical_source(mount.files)
    return (mount.kind, mount.target, mount.id, mount.read_only, mount.variable, files)


def _canonical_source(source: AnySource) -> tuple[object, ...]:
    assert isinstance(source, Source), "keys are made when all sources are known"
    # Names of another image may be no text.
    return (
        os.fsencode(source.name),
        source.is_directory,
        [_canonical_entry(e) for e in source.entries],
    )


def _canonical_entry(entry: Entry) -> tuple[object, ...]:
    node = entry.node
    if node is not None:
        owner = (node.mode, node.uid, node.gid, node.rdev, sorted(node.xattrs.items()))
        return (os.fsencode(entry.path), "node", node.digest, node.inline, node.target, *owner)
    content = entry.digest if entry.data is None else blake3(entry.data).hexdigest()
    return (os.fsencode(entry.path), entry.kind, entry.mode, content, entry.target)


_encoder = msgspec.msgpack.Encoder(order="deterministic")


def _hash(kind: bytes, value: object) -> str:
    return blake3(KEY_VERSION + kind + b"\0" + _encoder.encode(value)).hexdigest()


def request_key(recipe: Recipe, *, force: bool, pull: bool = False) -> str:
    """Equal for requests that ask for the same work: they share one build."""
    # As in the keys of layers, it only counts whether the files have times.
    steps = [
        msgspec.structs.replace(step, times_ns={}) if getattr(step, "times_ns", None) else step
        for step in recipe.steps
    ]
    # A look-up that has begun before a push would give the old commit.
    is_lookup = any(isinstance(step, Run) and pins.is_lookup(step.pins) for step in steps)
    return _hash(b"request", [steps, force, pull, os.urandom(16) if is_lookup else b""])


__all__ = [
    "BaseRequest",
    "Plan",
    "base_key",
    "image_key",
    "layer_keys",
    "parse_recipe",
    "request_key",
]
