"""Ordinary shell lines, and what each of them gives under ``docker exec``."""

import json
import re
import shlex
from pathlib import Path

ANSWERS = Path(__file__).with_name("answers.json")
LINES = dict(
    line.split(": ", 1)
    for line in Path(__file__).with_name("lines.txt").read_text().splitlines()
    if line and not line.startswith("#")
)
_FRAME = re.compile(r"^@@ begin (\S+)\n(.*?)\n@@ end \1 (\d+)$", re.MULTILINE | re.DOTALL)


def command(name):
    """Return the command that runs a line in a directory of its own."""
    return ["bash", "-c", f"cd $(mktemp -d); {LINES[name]}"]


def script(prefix="", names=LINES):
    """Return a script that runs lines on its own streams, and frames the output of each."""
    steps = [
        'say() { printf "$@"; printf "$@" >&2; }',
        f"""run() {{ say '@@ begin %s\\n' $1; {prefix} "${{@:2}}"; say '\\n@@ end %s %s\\n' $1 $?; }}""",
        *(shlex.join(["run", name, *command(name)]) for name in names),
    ]
    return "\n".join(steps)


def answers_in(stdout, stderr):
    """Return the status, the output and the errors of each line that ``script`` has run."""
    errors = {name: text for name, text, _ in _FRAME.findall(stderr)}
    return {
        name: [int(status), text, errors.get(name)] for name, text, status in _FRAME.findall(stdout)
    }


def recorded():
    return json.loads(ANSWERS.read_text())


def record(answers, path):
    rows = (f"{json.dumps(name)}: {json.dumps(answer)}" for name, answer in answers.items())
    path.write_text("{\n" + ",\n".join(rows) + "\n}\n")
