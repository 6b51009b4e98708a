"""The program that the bootstrap runs on an instance, before its daemon starts.

test --gpus N       the self-test: a container runs, and so many GPUs can be used
request --gpus N    the same, then a signing request on standard output
accept              a ``Welcome`` on standard input becomes this host's identity and settings
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from pathlib import Path

import msgspec

from hostd.config import DEFAULT_PATH, Config
from hostd.errors import ConflictError, Error
from hostd.log import configure
from hostd.peer.guest_admission import Admission, make_request, save_admission
from hostd.peer.upgrade import use_bundled_programs

DRIVER_WAIT_S = 120.0
"""The driver may load later than the sshd starts."""


class Welcome(msgspec.Struct, frozen=True):
    """All that an instance is told before the lab dials it."""

    admission: Admission
    settings: dict[str, str | int | float]
    """By their dotted names."""


def self_test(config: Config, gpus: int) -> None:
    """Make the checks of ``hostd doctor``, which end with a container.

    Raises:
        ConflictError: one has failed.
    """
    from hostd.runtime.doctor.checks import check_host  # noqa: PLC0415  # accept starts sooner without

    for check in check_host(config):
        if check.status == "fail":
            raise ConflictError(f"{check.id}: {check.found}", hint=check.fix or None)
    if gpus:
        wait_for_gpus(gpus, Path("/"), DRIVER_WAIT_S)


def wait_for_gpus(wanted: int, root: Path, wait_s: float) -> None:
    """Return when containers can use so many GPUs.

    Raises:
        ConflictError: they cannot within the time.
    """
    from hostd.runtime.gpu.gpus import HostGPUs, check_gpus  # noqa: PLC0415  # as above

    deadline_s = time.monotonic() + wait_s
    has_said = False
    while True:
        count, check = len(HostGPUs(root).devices), check_gpus(root)
        if count >= wanted and check.status == "ok":
            return
        if time.monotonic() >= deadline_s:
            usable = count if check.status == "ok" else 0
            why = ": ".join(filter(None, (check.found, check.why)))
            raise ConflictError(
                f"{usable} of {wanted} GPUs can be used: {why}",
                hint="nvidia-smi must list them all: choose an image with NVIDIA's driver for this"
                " machine type, or install that driver",
            )
        if not has_said:
            sys.stderr.write(f"waiting: NVIDIA's driver is not ready (at most {wait_s:.0f} s)\n")
            has_said = True
        time.sleep(1)


def accept(config: Config, welcome: Welcome) -> None:
    """Prepare the first start of the daemon. A guest that has run keeps its edited settings."""
    id_file = config.data_dir / "host-id"
    has_run = id_file.exists() and id_file.read_text().strip() == welcome.admission.host_id
    if not (has_run and DEFAULT_PATH.exists()):
        lines = (f"{key} = {json.dumps(value)}\n" for key, value in welcome.settings.items())
        DEFAULT_PATH.write_text("".join(lines))
    save_admission(config.data_dir, welcome.admission)


def main() -> int:
    """Errors are printed as ``hostd`` prints them."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("command", choices=("test", "request", "accept"))
    parser.add_argument("--gpus", type=int, default=0)
    options, config = parser.parse_args(), Config()
    configure("error")
    use_bundled_programs()
    try:
        if options.command == "accept":
            accept(config, msgspec.json.decode(sys.stdin.buffer.read(), type=Welcome))
        else:
            self_test(config, options.gpus)
        if options.command == "request":
            sys.stdout.write(make_request(config.data_dir))
    except Error as error:
        sys.stderr.write(f"error: {error}\n" + (f"hint: {error.hint}\n" if error.hint else ""))
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
