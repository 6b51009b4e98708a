"""``make demo-cloud``: a full lab launches an instance, without an account and on this machine.

The cloud is moto's EC2. The instance is a container with systemd, in a network behind which the
lab's NAT router stands. Its user data, its sshd and its daemon are the real ones.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

ENDS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
CACHE = Path(__file__).resolve().parent.parent / ".demo/cloud"
"""Keeps the base image for the next time."""


def say(text: str) -> None:
    """Print at once, also into a pipe."""
    print(text, flush=True)


def demo() -> None:
    """Raises when the job did not run on the instance, or something is left."""
    # Only this process needs them, and they take seconds.
    from tests.cloud_world.burst import burst  # noqa: PLC0415
    from tests.cloud_world.world import POOL, World  # noqa: PLC0415

    say("== a lab of one host behind NAT, and a fake EC2; the first time makes the base image")
    with World("aws") as world:
        try:
            launch = burst(world, say)
            say(f"== hostctl cloud show {POOL} {launch['id']}")
            say(world.hostctl("cloud", "show", POOL, launch["id"]))
            say("== hostctl cloud costs")
            say(world.hostctl("cloud", "costs"))
        finally:
            signal.signal(signal.SIGINT, signal.SIG_IGN)
    if left := world.leftovers():
        sys.exit(f"error: left on this machine: {', '.join(left)}")
    say("== the job ran on the instance, and nothing is left")


def supervise() -> int:
    """Run the demo in a session of its own: Ctrl-C reaches it once, and none of its programs."""
    environ = {"HOSTD_TEST_CACHE": str(CACHE), **os.environ, "HOSTD_CONFIG": os.devnull}
    environ.pop("PYTHONOPTIMIZE", None)  # Its checks are assertions.
    command = [sys.executable, "-m", "scripts.demo_cloud", "--supervised"]
    child = subprocess.Popen(command, env=environ, stdin=subprocess.DEVNULL, start_new_session=True)

    def interrupt(*_: object) -> None:
        for each in ENDS:
            signal.signal(each, signal.SIG_IGN)
        child.send_signal(signal.SIGINT)
        with contextlib.suppress(OSError):  # The terminal may be gone.
            os.write(2, b"\ncleaning up\n")

    for each in ENDS:
        signal.signal(each, interrupt)
    return child.wait()


def main() -> int:
    """The exit status: 130 after Ctrl-C."""
    if os.geteuid() != 0:
        sys.exit("error: the demo needs root: it makes namespaces and starts containers")
    if shutil.which("systemd-nspawn") is None:
        sys.exit("error: systemd-nspawn is not here\nhint: install the package systemd-container")
    if sys.argv[1:] != ["--supervised"]:
        return supervise()
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        demo()
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
