"""What crun would do anew for each container, done once: a sixth of its time."""

from __future__ import annotations

import base64
import contextlib
import fcntl
import os
from pathlib import Path

from hostd.linux import libc
from hostd.runtime.oci.seccomp_search import with_search

FILTER_ANNOTATION = "run.oci.seccomp_bpf_data"
PROC_REMOUNT = {
    "destination": "/proc",
    "type": "none",
    "source": "none",
    "options": ["remount", "nosuid", "noexec", "nodev"],
}
"""The last mount of a container that joins a user and a PID namespace, as a template's copy does.
For those, crun makes every mount of type ``proc`` with fsmount(2) and drops its flags."""
_ADD_SEALS, _ALL_SEALS = 1033, 0xF
"""fcntl(2): no more seals, no shrinking, no growing, no writing."""


class CrunShortcuts:
    """A sealed copy of the program, and the seccomp filters that it has compiled.

    crun runs from a copy of itself that no container can write to (CVE-2019-5736). It makes one and
    starts a second time, unless it is one already.
    """

    def __init__(self, program: str) -> None:
        self.path = program
        """What to execute."""
        self._copy = -1
        self._filters: dict[str, str] = {}
        with contextlib.suppress(OSError):  # It works without.
            content = Path(program).read_bytes()
            if content.startswith(b"\x7fELF") and b"$ORIGIN" not in content:
                self._copy = libc.memfd_create("crun", can_seal=True)
                os.write(self._copy, content)
                fcntl.fcntl(self._copy, _ADD_SEALS, _ALL_SEALS)
                if os.access(path := f"/proc/{os.getpid()}/fd/{self._copy}", os.X_OK):
                    self.path = path

    def close(self) -> None:
        """Give the copy back."""
        if self._copy >= 0:
            os.close(self._copy)
            self._copy = -1

    def annotations(self, profile: str) -> dict[str, str]:
        """For the configuration of a container with this profile."""
        return {FILTER_ANNOTATION: self._filters[profile]} if profile in self._filters else {}

    def learn(self, profile: str, state: Path) -> None:
        """Keep the filter of a container that was created; ``state`` is crun's directory of it."""
        if profile not in self._filters:
            with contextlib.suppress(OSError):
                if compiled := (state / "seccomp.bpf").read_bytes():
                    self._filters[profile] = base64.b64encode(with_search(compiled)).decode()
