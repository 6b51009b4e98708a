"""Walks the instructions of a stage, keeps the scopes of ARG and ENV, and plans the steps.

Scopes (Dockerfile reference, "ARG"): arguments before FROM are for FROM lines; a stage sees those
that it declares again, and inherits those of the stage that it is based on. Of an ENV and an ARG
with one name the later counts, as in BuildKit. ARG values are environment of RUN. All words of an
instruction see the variables as they were before it; only in ARG a default sees the names to its
left.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence

from hostd.build import mounts
from hostd.build.context import Context
from hostd.build.copying import AnySource, CopyWork, Entry, RemoteSource, Source
from hostd.build.dockerfile import Heredoc, Instruction
from hostd.build.expansion import ExpansionError, Word, expand_body
from hostd.build.outline import Stages, declared_arguments, expanded, flag_value
from hostd.build.patterns import EVERYTHING, ContextError, Selection
from hostd.build.permissions import Permissions, parse_permissions
from hostd.build.settings import ArgumentScope, Settings
from hostd.build.steps import Planner, RunWork
from hostd.errors import DockerfileError, InvalidError

PREDEFINED_ARGS = frozenset(
    name
    for upper in ("HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY", "ALL_PROXY")
    for name in (upper, upper.lower())
)
"""Arguments that need no ARG and are not part of a layer's key (Dockerfile reference)."""

_ADDRESS = re.compile(r"https?://", re.IGNORECASE)
_GIT = re.compile(r"git@|git://|ssh://|https?://[^?#]+\.git/?([?#]|$)", re.IGNORECASE)
_CHECKSUM = re.compile(r"sha256:[0-9a-f]{64}")


def plan_instructions(
    instructions: Sequence[Instruction],
    planner: Planner,
    *,
    context: Context,
    build_args: Mapping[str, str],
    outer: Mapping[str, str],
    escape: str,
    stages: Stages,
    inherited: ArgumentScope | None = None,
) -> ArgumentScope:
    """Append the steps of a stage's instructions to the planner, and return its ARGs.

    Args:
        outer: values of the arguments before FROM, the platform's included.
        stages: what ``--from`` may name.
        inherited: the ARGs of the stage that this one is based on.

    Raises:
        DockerfileError: with line and column.
    """
    stage = _Stage(planner, context, build_args, outer, escape, stages, inherited)
    for instruction in instructions:
        stage.step(instruction)
    return stage.scope


def warn_unused(planner: Planner, build_args: Mapping[str, str], declared: Collection[str]) -> None:
    """Note build arguments that no ARG took."""
    unused = sorted(set(build_args) - set(declared) - PREDEFINED_ARGS)
    if unused:
        names = ", ".join(unused)
        planner.add("ARG", warning=f"build arguments that no ARG declares: {names}")


class _Stage(Settings):
    """The state between two instructions: declared arguments and the planner's configuration."""

    def __init__(
        self,
        planner: Planner,
        context: Context,
        build_args: Mapping[str, str],
        outer: Mapping[str, str],
        escape: str,
        stages: Stages,
        inherited: ArgumentScope | None,
    ) -> None:
        super().__init__(planner, escape, inherited or ArgumentScope())
        self._context = context
        self._build_args = build_args
        self._outer = outer
        self._stages = stages
        self._declared = set(outer)
        self._handlers = {
            **self._setting_handlers,
            "FROM": self._from,
            "RUN": self._run,
            "COPY": self._copy,
            "ADD": self._copy,
            "ARG": self._arg,
        }

    @property
    def scope(self) -> ArgumentScope:
        """The ARGs that are in force."""
        return ArgumentScope(self._arguments, frozenset(self._declared))

    def step(self, instruction: Instruction) -> None:
        """Plan one instruction."""
        try:
            self._handlers[instruction.keyword](instruction)
        except DockerfileError:
            raise
        except InvalidError as error:
            raise instruction.problem(error.text, hint=error.hint) from error

    def _from(self, instruction: Instruction) -> None:
        raise instruction.problem("FROM stands in the middle of an image's steps")

    def _arg(self, instruction: Instruction) -> None:
        found = declared_arguments(
            instruction,
            self._variables,
            self._escape,
            build_args=self._build_args,
            outer=self._outer,
        )
        self._declared.update(found)
        values = {name: value for name, value in found.items() if value is not None}
        self._arguments |= values
        self._overriding |= {k: v for k, v in values.items() if k in self._planner.config.env}
        self._add(instruction)

    # --- RUN --------------------------------------------------------------------------------------

    def _run(self, instruction: Instruction) -> None:
        args, script = self._command(instruction)
        declared = {k: v for k, v in self._arguments.items() if k not in self._planner.config.env}
        unkeyed = {
            name: value
            for name, value in self._build_args.items()
            if name in PREDEFINED_ARGS and name not in self._arguments
        }
        network = self._flag(instruction, "network") or "default"
        if network not in ("default", "none") or self._flag(instruction, "security") == "insecure":
            raise instruction.problem(
                "a step has a network of its own or none, and never more rights than others",
                hint="--network=none or no flag at all",
            )
        work = RunWork(
            args=args,
            script=script,
            mounts=self._mounts(instruction),
            has_network=network == "default",
            build_args=tuple(sorted(declared.items())),
            env=tuple(sorted(self._overriding.items())),
            unkeyed=tuple(sorted(unkeyed.items())),
        )
        self._add(instruction, work=work)

    def _mounts(self, instruction: Instruction) -> tuple[mounts.Mount, ...]:
        found = []
        for flag in instruction.flags:
            if flag.name != "mount":
                continue
            word = Word(flag.value or "", flag.offset)
            text = expanded(instruction, word, self._variables, self._escape)
            try:
                options = mounts.parse_options(text)
                target = options.get("target", "")
                files = self._mounted(instruction, options, flag.offset)
                target = self._planner.absolute(target) if target else ""
                found.append(mounts.mount_of(options, target, files))
            except DockerfileError:
                raise
            except InvalidError as error:
                raise instruction.problem(
                    error.text, offset=flag.offset, hint=error.hint
                ) from error
        if len(found) > mounts.MOUNTS_MAX:
            raise instruction.problem(f"more than {mounts.MOUNTS_MAX} mounts")
        return tuple(found)

    def _mounted(
        self, instruction: Instruction, options: Mapping[str, str], offset: int
    ) -> AnySource | None:
        """What a bind mount shows, or a cache begins with: one file or directory."""
        if options["type"] != "bind" and not options.get("from"):
            return None
        source = options.get("source") or "."
        if options.get("from"):
            origin = self._origin(instruction, options["from"], offset)
            position = instruction.line.position(offset)
            return RemoteSource(origin=origin, pattern=source, position=position)
        found = self._in_context(instruction, source, offset)
        if len(found) != 1:
            raise instruction.problem(f"{source!r} is not in the build context", offset=offset)
        return found[0]

    def _command(self, instruction: Instruction) -> tuple[tuple[str, ...], bytes | None]:
        if instruction.args is not None:
            return instruction.args, None
        heredocs = instruction.heredocs
        if len(heredocs) == 1 and len(instruction.words(escape=self._escape)) == 1:
            # RUN <<EOF alone: the lines are the script.
            text = heredocs[0].text
            if text.startswith("#!"):
                return (), text.encode()
            return self._planner.shell_args(text), None
        # The shell knows heredocs itself.
        lines = [instruction.text, *(f"{doc.body}{doc.name}" for doc in heredocs)]
        return self._planner.shell_args("\n".join(lines)), None

    # --- COPY and ADD -----------------------------------------------------------------------------

    def _copy(self, instruction: Instruction) -> None:
        words = self._words(instruction)
        if len(words) < 2:
            raise instruction.problem(f"{instruction.keyword} needs sources and a destination")
        destination = words[-1]
        selection = self._selection(instruction)
        into = destination.endswith(("/", "/.")) or destination == "." or selection.with_parents
        heredocs = self._heredoc_sources(instruction)
        sources: list[AnySource] = []
        named = instruction.words(escape=self._escape)[:-1]
        for word, text in zip(named, words[:-1], strict=True):
            if word.offset in heredocs and instruction.args is None:
                sources.append(heredocs[word.offset])
            else:
                sources += self._matched(instruction, text, word.offset, selection)
        is_of_address = [isinstance(each, RemoteSource) and each.is_download for each in sources]
        if instruction.has_flag("checksum") and is_of_address != [True]:
            raise instruction.problem("--checksum is for one source that is an address")
        # BuildKit would write one file over the other where no directory is yet.
        into = into or len(sources) > 1
        work = CopyWork(
            sources=tuple(sources),
            destination=self._planner.absolute(destination),
            into_directory=into,
            owner=self._flag(instruction, "chown"),
            mode=self._mode(instruction),
            unpack=instruction.keyword == "ADD" and instruction.flag("unpack") != "false",
            is_linked=instruction.has_flag("link"),
        )
        warning = "" if sources else "no file matches: nothing is copied"
        self._add(instruction, work=work, warning=warning)

    def _heredoc_sources(self, instruction: Instruction) -> dict[int, Source]:
        return {
            doc.offset: Source(
                name=_base_name(instruction, doc),
                is_directory=False,
                entries=(self._heredoc_entry(instruction, doc),),
            )
            for doc in instruction.heredocs
        }

    def _heredoc_entry(self, instruction: Instruction, doc: Heredoc) -> Entry:
        text = doc.text
        if doc.expand:
            try:
                text = expand_body(text, self._variables, escape=self._escape)
            except ExpansionError as error:
                raise instruction.problem(
                    f"heredoc {doc.name}: {error.text}", offset=doc.offset
                ) from error
        data = text.encode()
        return Entry(path="", data=data, size_bytes=len(data))

    def _selection(self, instruction: Instruction) -> Selection:
        excluded = [
            expanded(
                instruction, Word(flag.value or "", flag.offset), self._variables, self._escape
            )
            for flag in instruction.flags
            if flag.name == "exclude"
        ]
        selection = Selection(
            with_parents=instruction.has_flag("parents"), excluded=tuple(excluded)
        )
        try:
            selection.is_excluded("any")  # A pattern that cannot be read is told here.
        except ContextError as error:
            raise instruction.problem(f"--exclude: {error.text}") from error
        return selection

    def _matched(
        self, instruction: Instruction, text: str, offset: int, selection: Selection
    ) -> Sequence[AnySource]:
        if instruction.has_flag("from"):
            flag = next(flag for flag in instruction.flags if flag.name == "from")
            origin = self._origin(instruction, self._flag(instruction, "from") or "", flag.offset)
            position = instruction.line.position(offset)
            return [
                RemoteSource(origin=origin, pattern=text, position=position, selection=selection)
            ]
        if instruction.keyword == "ADD" and (_GIT.match(text) or _ADDRESS.match(text)):
            return [self._download(instruction, text, offset, selection)]
        return self._in_context(instruction, text, offset, selection)

    def _in_context(
        self,
        instruction: Instruction,
        text: str,
        offset: int,
        selection: Selection = EVERYTHING,
    ) -> list[Source]:
        try:
            return self._context.match(text, selection)
        except ContextError as error:
            raise instruction.problem(error.text, offset=offset, hint=error.hint) from error

    def _origin(self, instruction: Instruction, reference: str, offset: int) -> int | str:
        """The stage or image that ``from`` names."""
        if not reference or reference == "scratch":
            raise instruction.problem("from names no stage and no image", offset=offset)
        try:
            return self._stages.origin(reference)
        except ValueError as error:
            raise instruction.problem(str(error), offset=offset) from error

    def _download(
        self, instruction: Instruction, address: str, offset: int, selection: Selection
    ) -> RemoteSource:
        is_repository = _GIT.match(address) is not None
        if is_repository and not _ADDRESS.match(address):
            raise instruction.problem(
                f"{address[:60]}: repositories come by http or https",
                offset=offset,
                hint="for ssh, clone it in a RUN --mount=type=ssh",
            )
        checksum = self._flag(instruction, "checksum") or ""
        if checksum and not _CHECKSUM.fullmatch(checksum):
            raise instruction.problem(f"--checksum is {checksum[:80]!r}, expected sha256:…")
        position = instruction.line.position(offset)
        return RemoteSource(
            origin=address,
            pattern="",
            position=position,
            checksum=checksum,
            selection=selection,
            is_repository=is_repository,
            keeps_git=instruction.has_flag("keep-git-dir"),
            is_unpacked=instruction.has_flag("unpack"),
        )

    def _flag(self, instruction: Instruction, name: str) -> str | None:
        if instruction.flag(name) is None:
            return None
        if not instruction.flag(name):
            raise instruction.problem(f"--{name} is empty")
        # A variable without a value leaves the flag out.
        return flag_value(instruction, name, self._variables, self._escape) or None

    def _mode(self, instruction: Instruction) -> Permissions | None:
        text = self._flag(instruction, "chmod")
        return None if text is None else parse_permissions(text)


def _base_name(instruction: Instruction, doc: Heredoc) -> str:
    if doc.name in (".", "..") or "/" in doc.name:
        raise instruction.problem(
            f"heredoc {doc.name!r} cannot be the name of a file", offset=doc.offset
        )
    return doc.name
