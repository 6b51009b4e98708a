"""Gives containers an AppArmor profile, so that the host's profiles do not apply inside them.

The kernel attaches a profile to a program by its path, in any mount namespace, whenever an
unconfined process executes it. So a host's profile for ``/usr/bin/gs`` would deny an image's
Ghostscript the job's files. A process that has a profile of its own keeps it, as under Docker.

The profile is no further barrier. It allows all that the capabilities and the seccomp list allow.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import threading
from pathlib import Path
from typing import Final

from hostd.log import get_logger

log = get_logger(__name__)

PROFILE: Final = "hostd-container"
"""A profile that is loaded is not replaced, so other rules need another name."""
LOADED_PROFILES: Final = Path("/sys/kernel/security/apparmor/profiles")
ABI: Final = Path("/etc/apparmor.d/abi/3.0")
"""It keeps a newer parser from denying kinds of access for which an older one has no rule."""
PARSER: Final = "apparmor_parser"
LOAD_TIMEOUT_S: Final = 60.0
"""The parser takes some ten milliseconds on a machine that is not busy."""

_RULES: Final = ("file", "capability", "network", "unix", "signal", "ptrace")
"""``file`` includes the execution of any program without a change of profile (apparmor.d(5))."""


def profile_text() -> str:
    """Return the profile in the parser's language."""
    abi = "abi <abi/3.0>,\n" if ABI.exists() else ""
    rules = "".join(f"  {rule},\n" for rule in _RULES)
    # The flags allow files that have no path in the container, such as its terminal and its logs.
    return f"{abi}profile {PROFILE} flags=(attach_disconnected,mediate_deleted) {{\n{rules}}}\n"


class AppArmor:
    """The profile of this host's containers. Any thread may use it."""

    def __init__(self) -> None:
        self._has_failed = False
        self._loading = threading.Lock()

    @classmethod
    def of_this_host(cls) -> AppArmor | None:
        """Return None if the kernel has no AppArmor, or does not show it here."""
        return cls() if os.path.exists(LOADED_PROFILES) else None

    def loaded_profile(self) -> str:
        """Return the name of the profile, or "" if this host cannot have it. Blocks.

        It is loaded again whenever it is absent, since ``aa-remove-unknown`` removes it.
        """
        with self._loading:
            if not self._has_failed:
                try:
                    return _load_if_absent()
                except subprocess.CalledProcessError as error:
                    self.give_up(f"{PARSER}: {error.stderr.strip()}")
                except (OSError, subprocess.TimeoutExpired) as error:
                    self.give_up(str(error))
            return ""

    def give_up(self, why: str) -> None:
        """Run containers without the profile until the daemon starts again."""
        self._has_failed = True
        log.warning("the host's AppArmor profiles apply inside containers", why=why)


def _load_if_absent() -> str:
    loaded = LOADED_PROFILES.read_text(errors="replace").splitlines()
    if any(line.startswith(f"{PROFILE} (") for line in loaded):
        return PROFILE
    parser = shutil.which(PARSER) or shutil.which(PARSER, path="/usr/sbin:/sbin")
    if parser is None and not loaded:
        return ""  # This host has no profile that could apply.
    subprocess.run(
        [parser or PARSER, "--replace", "--skip-cache"],
        input=profile_text(),
        capture_output=True,
        text=True,
        timeout=LOAD_TIMEOUT_S,
        check=True,
    )
    return PROFILE
