"""sbatch: queue a script."""

from __future__ import annotations

import os
import sys

from hostd.slurm import CommandError, container, submission, warn
from hostd.slurm.batch_script import TABLE, directives
from hostd.slurm.job_list import own_name
from hostd.slurm.job_options import appends, merged
from hostd.slurm.process import variables_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from hostd.slurm.arguments import Options
    from hostd.slurm.client import Client, Record

SCRIPT_BYTES_MAX = 4 * 2**20


def run(words: list[str], client: Client) -> int:
    """See ``main``."""
    given, others = TABLE.parse(words, stops=True)
    script, shown = _script(given, others)
    written = [] if "wrap" in given else directives(script, shown[0])
    options = merged(written, submission.from_variables("SBATCH"), given.pairs)
    warn("sbatch", TABLE.warnings(options))
    if not (written or "ignore-pbs" in options) and ("\n#PBS" in script or "\n#BSUB" in script):
        warn("sbatch", ["#PBS and #BSUB lines are ignored: write them as #SBATCH lines"])
    launch: Record = {"script": script, "arguments": others[1:], "appends": appends(options)}
    is_whole = "ALL" in map(str.upper, options.listed("export") or ["ALL"])
    launch["logs_in"] = "get-user-env" in options or not is_whole
    launch["container"] = container.chosen(options)
    launch["exported"] = _exported_file(options)
    if others:
        shown[0] = os.path.abspath(shown[0])
    job = submission.draft("sbatch", options, shown, launch)
    default = "slurm-%A_%a.out" if job["array"] else "slurm-%j.out"
    files = {"stdout": options.get("output") or default}
    files |= {"stderr": options.get("error", ""), "stdin": options.get("input", "")}
    for stream, name in files.items():
        job["slurm"][stream] = name and _path(job["directory"], name)
    for option, stream in (("output", "stdout"), ("error", "stderr")):
        _check_writable(option, job["slurm"][stream])
    job_id = submission.submit("sbatch", client, job, options)
    if "test-only" in options:
        print("sbatch: the job would be accepted", file=sys.stderr)
        return 0
    if "parsable" in options or "quiet" not in options:
        print(job_id if "parsable" in options else f"Submitted batch job {job_id}", flush=True)
    return int(submission.wait(client, job_id, "end")["exit_status"]) if "wait" in options else 0


def _path(directory: str, name: str) -> str:
    """Without links above it, so that hostd can tell whether the job has the place."""
    parent, last = os.path.split(os.path.join(directory, "/dev/null" if name == "none" else name))
    if "%u" in parent and "%%" not in parent:  # As in /scratch/%u, which is checked below.
        parent = parent.replace("%u", own_name())
    return os.path.join(os.path.realpath(parent), last)


def _exported_file(options: Options) -> dict[str, str]:
    if (name := options.get("export-file")) is None:
        return {}
    try:
        with open(int(name) if name.isdecimal() else name, "rb") as file:
            return variables_of(file.read(SCRIPT_BYTES_MAX))
    except OSError as error:
        raise CommandError(f"--export-file={name} cannot be read: {error.strerror}") from None


def _check_writable(option: str, path: str) -> None:
    """A job that cannot open its output could not even say so there."""
    place = path
    while place and not os.path.lexists(place):
        place = os.path.dirname(place)
    if place and not os.access(place, os.W_OK):
        raise CommandError(f"--{option}={path} cannot be written: Permission denied")
    if place == path and os.path.isdir(path):
        raise CommandError(f"--{option}={path} is a directory")


def _script(options: Options, others: list[str]) -> tuple[str, list[str]]:
    """Its text, and the command that lists show."""
    if "wrap" in options:
        if others:
            raise CommandError("Script arguments not permitted with --wrap option")
        return f"#!/bin/sh\n{options['wrap']}\n", ["wrap", options["wrap"][:1_000]]
    try:
        with open(others[0] if others and others[0] != "/dev/stdin" else 0, "rb") as file:
            data = file.read(SCRIPT_BYTES_MAX + 1)
    except OSError:
        raise CommandError(f"Unable to open file {others[0] if others else '-'}") from None
    if not data.strip():
        raise CommandError("Batch script is empty!")
    if len(data) > SCRIPT_BYTES_MAX:
        raise CommandError("Batch script is larger than 4 MiB")
    if not data.startswith(b"#!"):
        raise CommandError(
            "This does not look like a batch script.  The first\n"
            "line must start with #! followed by the path to an interpreter.\n"
            "For instance: #!/bin/sh"
        )
    if b"\r\n" in data:
        raise CommandError(
            "Batch script contains DOS line breaks (\\r\\n)\n"
            "instead of expected UNIX line breaks (\\n)."
        )
    return data.decode(errors="surrogateescape"), list(others) or ["sbatch"]
