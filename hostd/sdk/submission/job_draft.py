"""A job before it is submitted: its options checked, its command and its files gathered."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from hostd.errors import InvalidError
from hostd.sdk.arguments import path_text
from hostd.sdk.projects import workspace
from hostd.sdk.projects.options import CREDENTIAL_KEYS, KEYS, in_subdirectory
from hostd.sdk.submission import job_options
from hostd.sdk.submission.job_options import OPTIONS, Option
from hostd.sdk.submission.job_script import Script, Warn, script_position
from hostd.sdk.units import is_utf8
from hostd.shared.command_lines import SHELL_SUFFIXES, SUFFIXES, interpreter_of

if TYPE_CHECKING:
    from hostd.sdk.image import Image
    from hostd.sdk.projects.environment import Environment


class JobDraft:
    """All that is known of a job without the cluster. Making one raises InvalidError."""

    def __init__(
        self,
        words: Sequence[str],
        script: Script | None,
        options: Mapping[str, Any],
        places: Mapping[str, str],
        warn: Warn,
    ) -> None:
        """``options``: those of ``hostctl submit``; ``places``: the script's lines that gave some.

        The SDK adds ``secrets`` and ``mounts``, with its objects.
        """
        from hostd.sdk.projects.job_table import with_defaults
        from hostd.sdk.submission.job_directory import DIRECTORY, JobFiles
        from hostd.sdk.submission.job_image import job_image

        _check_words(words)
        self.warn = warn
        self.variables: dict[str, str] = {}
        """The job gets these of its workspace's shell, unless ``--env`` sets them."""
        self.notes: list[str] = []
        """What hostctl has chosen for the job's project."""
        if options["project"] and options["no_project"]:
            raise InvalidError("--project cannot be given with --no-project")
        flags, given = _flags_of_table(options), options
        if not (options["no_project"] or options["no_files"]):
            options, of_table, self.notes = with_defaults(options, flags)
            places = {**places, **of_table}
        self.options = options
        """As they were typed."""
        self.places = places
        self.values = {each.key: _value(each, options[each.key], places) for each in OPTIONS}
        self._check_values(script)
        self.name: str = self.values["name"] or _default_name(words)
        self.image = job_image(options["image"], (), (), gitignore=options["gitignore"])
        environment = _environment(options, script, warn)
        self.image_options = _image_options(given, options, script)
        """The options with which ``job rerun --code`` builds the image again."""
        self.directory = "/root" if options["no_files"] else DIRECTORY
        paths = [each.path for each in (*self.values["volume"], *self.values["host_dir"])]
        paths += [path_text(path).rstrip("/") for path in options.get("mounts", ())]
        inputs = [each["path"] for each in self.values["input"] if each["path"]]
        self.files = JobFiles(
            job_options.mount_paths(paths) + inputs, warn, environment.root if environment else "."
        )
        self.is_in_place = self._enter_workspace()
        """The job runs in the current directory of its workspace, so nothing is uploaded."""
        if not (options["no_files"] or self.is_in_place):
            self.files.add_directory(gitignore=options["gitignore"])
        self.command = list(words)
        self.checks_program = False
        """Whether the cluster shall refuse the job if its image lacks the command's program."""
        self._name_files(script)
        if environment is not None:
            self.image = environment.image(self.image, None if options["no_files"] else self.files)
            self.notes += environment.notes
            environment.check_job(f"{' '.join(words)}\n{script.text if script else ''}")
        self.image = _afresh(self.image) if options["rebuild"] else self.image
        self.command = in_subdirectory(self.files.start, self.command)

    def _check_values(self, script: Script | None) -> None:
        options = self.options
        if self.values["gpu_memory"] and options["gpus"] is not None and not self.values["gpus"]:
            raise InvalidError("--gpu-memory cannot be given with --gpus 0")
        if options["resume_args"] is not None:
            _check_resume_args(self.values["resume_args"], script)
        if options["each"]:
            from hostd.sdk.submission.job_sweep import row_of_totals

            for text in filter(None, map(row_of_totals, options["each"])):
                self.warn(text)

    def _enter_workspace(self) -> bool:
        if not workspace.is_inside(self.options["workspace"]):
            return False
        self.variables = workspace.active_variables()
        if self.options["no_files"] or not workspace.is_saved("."):
            return False
        if self.options["gitignore"]:
            self.warn("--gitignore leaves nothing out, because the job has the whole home")
        self.directory = os.getcwd()
        return True

    def _name_files(self, script: Script | None) -> None:
        """Let the command and its variables name local files as the container has them."""
        if script is not None:
            self._run_script(script)
        elif not self.options["no_files"]:
            self._refuse_missing_script()
        self.command = self.files.for_linux(self.command)
        variables = self.values["env"]
        self.values["env"] = dict(zip(variables, self.files.for_linux([*variables.values()])))

    def _run_script(self, script: Script) -> None:
        interpreter = interpreter_of(script.path) if script.position == 0 else ()
        is_program = script.position == 0 and not interpreter
        is_runnable = script.converted is None and (
            not is_program or os.access(script.path, os.X_OK)
        )
        if not (self.is_in_place and is_runnable and workspace.is_saved(script.path)):
            self.command[script.position] = self.files.add_script(script, is_program=is_program)
        elif is_program:
            self.command[0] = os.path.join(".", script.path)
        self.command[:0] = interpreter

    def _refuse_missing_script(self) -> None:
        """A mistyped script would fail only after its wait in the queue."""
        position = script_position(self.command)
        path = "" if position is None else self.command[position]
        if not path.endswith(SUFFIXES) or os.path.isabs(path) or path.startswith(("..", "/")):
            return
        if self.values["each"] and "{" in path:
            return
        adds_programs = any(self.options[key] for key in (*KEYS, "image", "env", "workspace"))
        may_be_on_path = position == 0 and "/" not in path and adds_programs
        parts = os.path.normpath(path).split(os.sep)
        has_link = any(os.path.islink(os.path.join(*parts[: n + 1])) for n in range(len(parts)))
        is_mounted = self.files.is_mounted("/".join([self.directory, *parts]))
        if not (may_be_on_path or has_link or is_mounted):
            import difflib

            near = difflib.get_close_matches(path, [*filter(os.path.isfile, os.listdir())], 1, 0.8)
            near += [
                remote.removeprefix(f"{self.directory}/")
                for remote in self.files.sizes
                if remote.endswith(f"/{os.path.basename(path)}")
            ]
            hint = f"did you mean {near[-1]}?" if near else None
            raise InvalidError(f"{path} is not a file in {os.getcwd()}", hint=hint)


def _check_words(words: Sequence[str]) -> None:
    for word in words:
        if "\0" in word or not is_utf8(word):
            raise InvalidError(f"the command has {word!r:.80}, which is not UTF-8 text")


def _check_resume_args(arguments: Sequence[str], script: Script | None) -> None:
    """Refuse what would let a job count as resumable, although it starts over."""
    if not arguments:
        raise InvalidError("--resume-args is empty", hint="--resumable needs no arguments")
    if script is None or not script.text:
        return
    has_shell_line = re.match(r"#!.*\b(?:ba|da|k|z)?sh\b", script.text)
    is_shell = has_shell_line or script.path.lower().endswith(SHELL_SUFFIXES)
    code = re.sub(r"(?m)^\s*#.*", "", script.text)
    if is_shell and not re.search(r"\$\{?[@*#1-9]|\bgetopts\b|\bfor \w+\s*;?\s*do\b", code):
        raise InvalidError(
            f"{script.path} does not use its arguments, so --resume-args would have no effect",
            hint='pass them on in the script, as in: python train.py "$@"',
        )


def _flags_of_table(options: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the options that a project may add. A workspace's job takes none for its image."""
    from hostd.sdk.projects.job_table import ALLOWED, OF_IMAGES

    if options["workspace"] is None:
        return ALLOWED
    workspace.check_options(options)
    return tuple(each for each in ALLOWED if each not in OF_IMAGES)


def _environment(
    options: Mapping[str, Any], script: Script | None, warn: Warn
) -> Environment | None:
    if not any(options[key] for key in (*KEYS, *CREDENTIAL_KEYS)):
        return None  # A plain job does not pay for the imports.
    from hostd.sdk.projects.environment import Environment

    return Environment(options, script, warn)


def _afresh(image: Image) -> Image:
    """Return the same image, of which no step comes from the cache."""
    from hostd.sdk.image import Image

    return Image(image.steps, image.attached, force_all=True)


def _image_options(
    given: Mapping[str, Any], options: Mapping[str, Any], script: Script | None
) -> list[dict[str, Any]]:
    """Return the records of a job whose image depends on its files. ``given`` lacks the table."""
    is_dockerfile = isinstance(options["image"], str) and os.path.isfile(options["image"])
    depends = is_dockerfile or any(options[key] for key in (*KEYS, "no_project"))
    if options["no_files"] or options["workspace"] or not depends:
        return []
    from hostd.sdk.submission.job_packages import recorded

    return [recorded(given, script)]


def _value(option: Option, typed: object, places: Mapping[str, str]) -> Any:
    try:
        return option.read(typed)
    except InvalidError as error:
        if (where := places.get(option.key)) is None:
            raise
        raise InvalidError(f"{where}: {error.text}", hint=error.hint) from None


def _default_name(words: Sequence[str]) -> str:
    """The script, module or program, and some characters that tell two jobs of it apart."""
    scripts = [word for word in words if word.endswith(SUFFIXES) and " " not in word]
    if "-m" in words[1:-1][:2]:
        word = words[words.index("-m") + 1]
    elif scripts:
        word = os.path.splitext(scripts[0])[0]
    else:
        word = words[script_position(words) or 0]
    stem = re.sub(r"[^A-Za-z0-9_.]+", "-", os.path.basename(word))[:59].strip("-.") or "job"
    return f"{stem}-{''.join('0123456789abcdefghjkmnpqrstvwxyz'[n % 32] for n in os.urandom(4))}"
