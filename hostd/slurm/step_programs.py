"""What each task of a step executes: ``--multi-prog``, ``--task-prolog`` and ``--task-epilog``."""

from __future__ import annotations

from hostd.slurm import CommandError
from hostd.slurm.notation import numbers_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from hostd.slurm.arguments import Options

_AROUND_TASK = """
if [ -n "$0" ]; then
    said=$(SLURM_TASK_PID=$$ "$0") || exit
    while IFS= read -r line; do
        case $line in
        "export "*) export "${line#export }" ;;
        "unset "*) unset "${line#unset }" ;;
        "print "*) printf '%s\\n' "${line#print }" ;;
        esac
    done <<END
$said
END
fi
epilog=$1; shift
[ -n "$epilog" ] || exec "$@"
"$@"; status=$?; "$epilog"; exit $status
"""


def commands_of(options: Options, words: list[str], count: int) -> list[list[str]] | None:
    """Return the command of each task, or None if all tasks execute the words as they are."""
    around = [options.get(name, "") for name in ("task-prolog", "task-epilog")]
    if "multi-prog" not in options and not any(around):
        return None
    commands = _listed(words, count) if "multi-prog" in options else [words] * count
    return [["/bin/sh", "-c", _AROUND_TASK, *around, *e] if any(around) else e for e in commands]


def _listed(words: list[str], count: int) -> list[list[str]]:
    """Read a file whose lines are ``TASKS PROGRAM ARGUMENTS``; ``%t`` and ``%o`` are replaced."""
    import shlex

    try:
        with open(words[0], errors="surrogateescape") as file:
            lines = [
                shlex.split(e, comments=True) for e in file.read().replace("\\\n", "").split("\n")
            ]
    except (OSError, ValueError) as error:
        raise CommandError(f"--multi-prog cannot read {words[0]}: {error}") from None
    found: dict[int, list[str]] = {}
    for tasks, *command in (line for line in lines if len(line) > 1):
        rest = [task for task in range(count) if task not in found]
        for offset, task in enumerate(rest if tasks == "*" else map(int, numbers_of(tasks))):
            own = [word.replace("%t", str(task)).replace("%o", str(offset)) for word in command]
            found.setdefault(task, [*own, *words[1:]])
    if lacking := [task for task in range(count) if task not in found]:
        raise CommandError(f"--multi-prog: {words[0]} names no program for task {lacking[0]}")
    return [found[task] for task in range(count)]
