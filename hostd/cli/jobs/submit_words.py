"""The command of ``hostctl submit``, as people type it in a shell.

A job's command is executed, not read by a shell. What only a shell understands is translated here
or refused, so that no job waits in the queue for hours and then fails in its first second.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Sequence

from hostd.errors import InvalidError
from hostd.sdk.platform.files import upload_mode
from hostd.sdk.submission.job_script import Script, find_script, script_position
from hostd.shared.command_lines import ASSIGNMENT, BUILTINS, SUFFIXES, shell_for, split_line

_OPERATORS = ("&&", "||", "|", ">", ">>", "2>&1", "&>")
_INTERPRETERS = {".r": "Rscript", ".jl": "julia", ".js": "node", ".pl": "perl", ".rb": "ruby"}
_PACKAGES = "give the job its packages with --project, --pip, --requirements or --image"


def as_command(typed: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the words to execute, and the ``NAME=VALUE`` words that stood before them.

    A whole command in one word is split, or given to ``sh`` if it needs a shell.

    Raises:
        InvalidError: the command cannot run as a job.
    """
    words, variables = list(typed), []
    while words:
        if words[1:] and re.fullmatch(ASSIGNMENT, words[0], re.DOTALL):
            variables.append(words.pop(0))
        elif _is_line(words[0]):
            words[:1] = _split(words[0], has_arguments=len(words) > 1)
        else:
            break
    if not words or not words[0].strip() or re.fullmatch(ASSIGNMENT, words[0]):
        raise InvalidError(
            "there is no command to run", hint="hostctl submit [OPTIONS] [NAME=VALUE] COMMAND"
        )
    _refuse_shell_words(words)
    _refuse_other_files(words)
    return words, variables


def is_shell_script(script: Script) -> bool:
    """Return whether a shell runs a script."""
    return script.path.endswith(".sh") or bool(re.match(r"#!.*[/ ](?:ba|da|z)?sh\b", script.text))


def _is_line(word: str) -> bool:
    """Return whether a word is a quoted command line, and not a path with a space in it."""
    parts = word.split()
    if not parts or os.path.lexists(word):
        return False
    if len(parts) == 1:
        return parts[0] != word or bool(re.search(r"[;|&]", word))
    is_path_in_image = word.startswith("/") and all("/" in each[1:] for each in parts[1:])
    return not is_path_in_image or any(map(os.path.lexists, parts[1:]))


def _split(line: str, *, has_arguments: bool) -> list[str]:
    from hostd.sdk.platform.arguments import split_command

    words = split_line(line, split_command)
    _refuse_activation(words)
    if shell := shell_for(line, words):
        return [*shell, "-c", f'{line} "$@"', shell[0]] if has_arguments else [*shell, "-c", line]
    if _is_line(words[0]):
        raise InvalidError(f"{words[0]!r:.80} is not a file in {os.getcwd()}")
    return words


def _refuse_activation(words: Sequence[str]) -> None:
    if words[:2] in (["conda", "activate"], ["module", "load"], ["mamba", "activate"]):
        hint = f"{_PACKAGES}; --requirements also takes environment.yml"
        if workspace := os.environ.get("HOSTD_WORKSPACE"):
            hint = f"run that here first, and then submit with --workspace {workspace}"
        raise InvalidError(
            f"{' '.join(words[:2])} needs the shell of your own machine, which a job does not have",
            hint=hint,
        )


def _refuse_shell_words(words: Sequence[str]) -> None:
    first = words[0]
    _refuse_activation(words)
    if first in BUILTINS and not (first == "." and len(words) == 1):
        raise InvalidError(
            f"{first} is a command of the shell, not a program",
            hint="put the whole line in quotes: hostctl submit 'cd src && python train.py'",
        )
    if re.match(r"[\u2010-\u2014\u2212]", first):
        raise InvalidError(f"{first:.80} begins with a typeset dash", hint="write two plain ones")
    if re.fullmatch(r"[^:]+:/.*", first) and not os.path.lexists(first):
        raise InvalidError(
            f"{first:.80} is not a command (-v is short for --debug)",
            hint="--volume NAME:PATH mounts a volume, and --host-dir DIR:PATH a host's directory",
            is_about_debug=True,  # Its user has not asked for a traceback.
        )
    if ".py::" in first:
        raise InvalidError(
            f"{first:.80} names a function, and a job runs a command",
            hint=f"hostctl run --detach {first:.80}",
        )


def _refuse_other_files(words: Sequence[str]) -> None:
    """Refuse a local file that is neither a script nor a program."""
    position = script_position(words)
    path = "" if position is None else words[position]
    suffix = os.path.splitext(path)[1].lower()
    if suffix == ".ipynb":
        submit = "hostctl submit --pip nbconvert --pip ipykernel"
        if workspace := os.environ.get("HOSTD_WORKSPACE"):
            submit = f"pip install nbconvert ipykernel; hostctl submit --workspace {workspace}"
        raise InvalidError(
            f"{path} is a notebook, which cannot be run as a script",
            hint=f"{submit} jupyter nbconvert --to notebook --execute {shlex.quote(path)}",
        )
    if not path or os.path.isabs(path) or suffix in SUFFIXES:
        return
    if position:
        if not os.path.lexists(path) and os.path.isfile(f"{path}.py"):
            raise InvalidError(f"{path} is not a file in {os.getcwd()}", hint=f"{path}.py is one")
        return
    # A bare word without a suffix may also be a program of the image, which the cluster checks.
    if not ("/" in path or suffix or path == "."):
        return
    if os.path.isdir(path):
        raise InvalidError(
            f"{path} is a directory", hint="name the script; the current directory goes along"
        )
    if os.path.isfile(path) and find_script(words) is None:
        if upload_mode(path, os.stat(path)) & 0o111 and suffix not in _INTERPRETERS:
            return
        raise InvalidError(
            f"{path} is not a program, and has no #! line that names one",
            hint=f"name what runs it: hostctl submit {_INTERPRETERS.get(suffix, 'PROGRAM')} {path}",
        )


def stray_operator(words: Sequence[str]) -> str:
    """Return a shell's operator that was quoted alone, so that the program gets it as a word."""
    return "" if "-c" in words else next((each for each in words if each in _OPERATORS), "")
