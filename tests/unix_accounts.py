"""Gives a test daemon Unix accounts and an fstab of its own, in a mount namespace."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from hostd.sdk.client import Client
from tests.daemon_process import ROOT, DaemonProcess

ADA, BOB, LOVELACE, STAFF = 4101, 1_234_567_890, 4103, 4200
"""Bob's uid is of the size that Active Directory gives. Ada is in the group ``STAFF``."""
PASSWD = f"""\
ada:x:{ADA}:{ADA}::/home/ada:/bin/sh
bob:x:{BOB}:{BOB}::/home/bob:/bin/sh
alovelace:x:{LOVELACE}:{LOVELACE}::/home/alovelace:/bin/sh
"""
GROUP = f"ada:x:{ADA}:\nbob:x:{BOB}:\nlab-staff:x:{STAFF}:ada\n"
_ENTER = """
mount --make-rshared /
for name in passwd group fstab; do mount --bind "$0/$name" "/etc/$name"; done
exec "$@"
"""


def with_accounts(directory: Path, fstab: str = "") -> list[str]:
    """Return a prefix for a daemon's command. Its mounts are shared, as they are under systemd."""
    for name, text in (("passwd", PASSWD), ("group", GROUP)):
        (directory / name).write_text(Path("/etc", name).read_text() + text)
    (directory / "fstab").write_text(fstab)
    return ["unshare", "--mount", "--propagation", "private", "sh", "-ec", _ENTER, str(directory)]


@dataclass
class Person:
    """A user of a daemon that listens on ``api.listen``."""

    daemon: DaemonProcess
    client: Client
    env: dict[str, str]

    def ask(self, method: str, path: str, body: object = None):
        return self.client.request(method, f"/api/v1{path}", body)

    def run(self, *arguments: object, **more):
        return self.daemon.hostctl(*map(str, arguments), env=self.env, **more)


@contextmanager
def person(daemon: DaemonProcess, name: str, role: str = "user") -> Iterator[Person]:
    root, url = daemon.client(), f"http://{daemon.settings['api.listen']}"
    root.request("POST", "/api/v1/users", {"name": name, "role": role})
    token = root.request("POST", "/api/v1/tokens", {"user": name})["token"]
    with closing(Client(url=url, token=token)) as client:
        client.accepts_older_lab = daemon.client_source != ROOT
        yield Person(daemon, client, {"HOSTD_URL": url, "HOSTD_TOKEN": token})
