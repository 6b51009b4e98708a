"""Reads the logs of jobs through a chosen host, and finds their files."""

from tests.cluster.jobs import only_open

FLOODING_APP = """
import hostd

app = hostd.App("flood")

@app.function()
def flood(lines):
    print("\\n" * lines + "last line")

@app.local_entrypoint()
def main(lines: int):
    call = flood.spawn(lines)
    call.get()
    open("call", "w").write(call.object_id)
"""


def log_of(host, ident, query="tail=1000000"):
    """Yield the texts of a log's lines."""
    lines = host.client().lines("GET", f"/api/v1/logs/{ident}?{query}", timeout=180)
    return (each["text"] for each in lines)


def numbers(first, last):
    """Return the lines of ``seq first last``."""
    return [str(number) for number in range(first, last + 1)]


def files_of(host, job):
    """Return the files of a job in a host's own log store."""
    return sorted(host.data_dir.glob(f"logs/ap{job[2:]}/*"))


def copies_on(host):
    """Return the content of all copies that a host holds for others."""
    return b"".join(path.read_bytes() for path in host.data_dir.glob("logs/copies/*"))


def gated(*steps):
    """Return a script that waits for ``go_on`` before each step but the first."""
    return "; until rm /tmp/go 2>/dev/null; do sleep 0.2; done; ".join(steps)


def go_on(host, job):
    """Let a ``gated`` job take its next step, which may end it before ``exec`` returns."""
    host.hostctl("exec", job, "--", "touch", "/tmp/go")


def run_flooding_function(lab, number, lines):
    """Let a function on one host print empty lines and "last line", and return its call's id."""
    (lab.work / "flood.py").write_text(FLOODING_APP)
    with only_open(lab, lab.host(number)):
        lab.ctl("run", "flood.py", "--lines", lines)
    return (lab.work / "call").read_text()
