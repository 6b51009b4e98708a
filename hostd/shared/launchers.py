"""Finds the launchers of distributed training in a command or script, and reads their options.

The client warns with this, and a host adds options and directs signals. It needs only Python 3.9.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

TORCHRUN, ACCELERATE, DEEPSPEED, FABRIC = "torchrun", "accelerate launch", "deepspeed", "fabric run"
_PROGRAMS = {
    ("torchrun",): TORCHRUN,
    ("accelerate", "launch"): ACCELERATE,
    ("accelerate-launch",): ACCELERATE,
    ("deepspeed",): DEEPSPEED,
    ("ds",): DEEPSPEED,
    ("fabric", "run"): FABRIC,
}
_MODULES = {
    "torch.distributed.run": TORCHRUN,
    "torch.distributed.launch": TORCHRUN,
    "accelerate.commands.launch": ACCELERATE,
    "deepspeed.launcher.runner": DEEPSPEED,
    "deepspeed.launcher.launch": DEEPSPEED,
}
_BEFORE_PROGRAM = re.compile(
    r"(?:\S*/)?(?:python[\d.]*|env|exec|time|nice|nohup|stdbuf|timeout|uv|poetry|pixi|pdm|conda"
    r"|mamba|micromamba|run|then|else|do)|\w+=.*|-.*|[\d.]+[smhd]?",
    re.DOTALL,
)
"""These words may stand before the program that a command runs."""
_TAKES_VALUE = ("-n", "--name", "-p", "--prefix", "-e", "--extra", "--group", "--with", "--project")
_SWITCHES = {
    *("m", "module", "no_python", "standalone", "use_env", "run_path", "debug", "q", "quiet"),
    *("cpu", "multi_gpu", "tpu", "use_deepspeed", "use_fsdp", "use_megatron_lm", "same_network"),
    *("enable_cpu_affinity", "no_ssh", "no_ssh_check", "no_local_rank", "force_multi", "save_pid"),
    "bind_cores_to_rank",
}
"""The launchers' options that take no value, so the next word may be the script."""
_TOKEN = re.compile(
    r"""(?P<skipped>\\\n|(?<!\S)\#.*)|(?P<end>[;&|()\n])"""
    r"""|(?:\\.|'[^']*'|"(?:\\.|[^"\\])*"|\$\([^()]*\)+|[^\s;&|()'"\\])+"""
)


class Call(NamedTuple):
    """One use of a launcher."""

    launcher: str
    options_at: int
    """Where its options begin: an index of a command's words, or an offset in a shell's text."""
    options: dict[str, str]
    """The options before the script, each with its value. Names have underscores and no dashes."""
    is_clear: bool
    """No variable of a shell can add further options."""

    def number(self, name: str) -> int | None:
        """Return the value of an option if it is given as a plain number."""
        value = self.options.get(name, "")
        return int(value) if re.fullmatch(r"[0-9]{1,9}", value) else None


def call_in_words(words: Sequence[str]) -> Call | None:
    """Return the launcher that a command runs, also through a program such as ``uv run``."""
    for at, word in enumerate(words):
        before, name = words[at - 1] if at else "", posixpath.basename(word)
        if before == "-m" and word in _MODULES:
            return _call(_MODULES[word], words, at + 1)
        if before in _TAKES_VALUE:
            continue
        for program, launcher in _PROGRAMS.items():
            if before != "-m" and (name, *words[at + 1 : at + len(program)]) == program:
                return _call(launcher, words, at + len(program))
        if not _BEFORE_PROGRAM.fullmatch(word):
            break
    return None


def calls_in_shell(text: str) -> Iterator[Call]:
    """Yield the launchers that a shell's line or script runs."""
    words: list[str] = []
    ends: list[int] = []
    for token in _TOKEN.finditer(text + "\n"):
        if token["end"]:
            if call := call_in_words(words):
                yield call._replace(options_at=ends[call.options_at - 1])
            words, ends = [], []
        elif not token["skipped"]:
            words.append(re.sub("[\"']", "", token[0]))
            ends.append(token.end())


def _call(launcher: str, words: Sequence[str], options_at: int) -> Call:
    options: dict[str, str] = {}
    awaited, is_clear = "", True
    for word in words[options_at:]:
        if word.startswith("-"):
            name, has_value, value = word.lstrip("-").partition("=")
            name = name.replace("-", "_")
            options[name] = value
            awaited = "" if has_value or name in _SWITCHES else name
        elif awaited and not word.endswith(".py"):
            options[awaited], awaited = word, ""
        elif word.startswith("$") and not word.endswith(".py"):
            is_clear = False
        else:
            break
    return Call(launcher, options_at, options, is_clear)


def keeps_ranks_apart(call: Call, nodes: int) -> str:
    """Return the user's own option with which a launcher does not join all ranks of a gang."""
    counts = {TORCHRUN: "nnodes", ACCELERATE: "num_machines"}
    name = counts.get(call.launcher, "num_nodes")
    if call.number(name) not in (None, nodes):
        return f"--{name} {call.options[name]}"
    processes = call.number("num_processes")
    if call.launcher == ACCELERATE and processes is not None and processes % nodes:
        return f"--num_processes {processes}"
    if call.launcher == TORCHRUN and "standalone" in call.options:
        return "--standalone"
    chosen = call.options.get("include", call.options.get("i", ""))
    if call.launcher == DEEPSPEED and chosen.startswith("localhost"):
        return f"--include {chosen}"
    return ""
