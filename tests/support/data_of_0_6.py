"""Stores, with a release's own daemon and client, each kind of data that was new in 0.6.0."""

import subprocess
from types import SimpleNamespace

from hostd.control.storage.history_limit import BYTES_MIN, TIMES_LARGEST
from tests.cluster.lab import wait_for

FORMER_NAME = "former-name"
MODEL_BYTES = BYTES_MIN // TIMES_LARGEST + (1 << 20)
REWRITE = f"yes $0 | head -c {MODEL_BYTES} > /models/model"
REWRITES = TIMES_LARGEST + 3
"""So many versions are more than a later history may keep."""
FAIL_A_CALL = """
import contextlib, hostd
app = hostd.App("retried")

@app.function(serialized=True)
def shout(word):
    import hostd
    if word == "bad" and not hostd.Dict.from_name("scores").get("mended"):
        raise ValueError(word)
    return word.upper()

app.deploy()
call = shout.spawn_map(["good", "bad"])
with contextlib.suppress(ValueError):
    list(call.iter())
print(call.object_id)
"""


class Client:
    """The release's hostctl."""

    def __init__(self, daemon, python):
        self.environ, self.python = daemon.environ, python
        self.command = [*python, "-m", "hostd.cli"]

    def __call__(self, *words):
        command = [*self.command, "-qy", *words]
        return subprocess.check_output(command, env=self.environ, text=True, timeout=300).strip()

    def submit(self, name, *words):
        return self("submit", "--no-files", "--cpu", "0.1", "--name", name, *words)


def fill(daemon, python):
    """Add purged files, a changed input, a failed input of a call, and a long history."""
    old = Client(daemon, python)
    old.submit("tasks", "--wait", "--array", "0-1", "echo $HOSTD_ARRAY_INDEX > model")
    old("job", "purge", "tasks_0")
    old.submit("tuned", "--wait", "--input", "tasks_1:/in", "echo tuned > /in/model")
    old("volume", "create", "models")
    for number in range(REWRITES):
        old.submit(
            "model", "--wait", "--volume", "models:/models", "sh", "-c", REWRITE, f"{number}"
        )
    said = subprocess.check_output([*python, "-c", FAIL_A_CALL], env=old.environ, text=True)
    return SimpleNamespace(call=said.split()[-1])


def hold_a_job_for_a_former_name(daemon, python):
    """Run a stopped daemon under another name. Its next start renames the host."""
    daemon.prefix = ["unshare", "--uts", "sh", "-c", 'hostname "$0"; exec "$@"', FORMER_NAME]
    daemon.start()
    old = Client(daemon, python)
    wait_for("the name", lambda: FORMER_NAME in old("host", "list"))
    old.submit("for-host", "--hold", "--host", FORMER_NAME, "echo ran")
    daemon.stop()
    daemon.prefix = []


def queue_a_build(daemon, python, directory):
    """Submit a job whose image is still being built when this returns."""
    directory.mkdir()
    (directory / "note").write_text("from the recipe\n")
    setup = ("--setup", "sleep 5; cp note /opt/note")
    command = [*python[:2], str(directory), *python[3:], "-m", "hostd.cli", "submit", *setup]
    command += ["--cpu", "0.1", "--name", "unbuilt", "cat", "/opt/note"]
    streams = {"stdin": subprocess.DEVNULL, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, env=daemon.environ, text=True, **streams) as client:
        try:
            assert any("is queued while" in line for line in client.stderr)
        finally:
            client.kill()
