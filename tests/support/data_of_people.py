"""Stores, with a release's own daemon and client, things of one person that the lab could use."""

import subprocess

APP = """
import hostd
app = hostd.App("board")

@app.function()
def answer():
    return 42
"""


def fill(daemon, python, top, token):
    """As the owner of the token, make an open and a private volume, a dict, an app and a job."""
    access = {"HOSTD_URL": f"http://{daemon.settings['api.listen']}", "HOSTD_TOKEN": token}
    (top / "board.py").write_text(APP)
    for words in (
        ("volume", "create", "open"),
        ("volume", "create", "closed", "--private"),
        ("dict", "create", "table"),
        ("deploy", str(top / "board.py")),
        ("submit", "--no-files", "--wait", "--name", "hers", "echo said; echo 1 > out"),
    ):
        command = [*python, "-m", "hostd.cli", "-qy", *words]
        subprocess.run(command, env=daemon.environ | access, check=True, timeout=300)
