"""The programs ``sbatch``, ``srun``, …: a few lines that load this package from the daemon.

So they always have the daemon's version, and its bytecode.
"""

from __future__ import annotations

import os
import re
import sys

from hostd.slurm import COMMANDS, IN_JOB, JOB_DIRECTORY

MARK = "Written by hostctl slurm install"
SYSTEM_DIRECTORIES = (
    *("/usr", "/etc", "/opt", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32"),
    *("/var/lib/apptainer", "/var/apptainer", "/var/lib/singularity", "/var/singularity"),
    *("/var/lib/texmf", "/var/lib/ghostscript", "/var/cache/fontconfig", "/var/lib/dpkg"),
    *("/var/lib/rpm", "/var/lib/alternatives", "/var/lib/ca-certificates"),
    *("/nix", "/snap", "/var/lib/sss/mc", "/var/lib/sss/pipes", "/run/nscd"),
    *("/run/nslcd", "/run/samba/winbindd", "/run/systemd/userdb"),
    *("/run/systemd/resolve", "/run/resolvconf", "/run/NetworkManager/resolv.conf"),
)
"""What a job has of its host, read-only. The last ones tell it of users and names."""
SYSTEM_PYTHON = "/usr/bin/python3"
_TEXT = f"""\
#!{{python}} -IS
# {MARK}.
import gc, os, sys, time

gc.disable()  # It would only walk over the modules that are being imported.
run_dir = {IN_JOB!r} if os.path.isdir({JOB_DIRECTORY!r}) else {{run_dir!r}}
sys.path.insert(0, run_dir + "/lib")
for _ in range(150):  # A daemon that starts makes that directory anew.
    try:
        import hostd.slurm.client, hostd.slurm.{{command}}
        break
    except ImportError:
        sys.path_importer_cache.clear()
        time.sleep(0.1)
else:
    sys.exit("{{command}}: error: Unable to contact slurm controller: hostd does not run here")
gc.freeze()
gc.enable()
os._exit(hostd.slurm.main({{command!r}}, run_dir))
"""


def interpreter() -> str:
    """A Python that all users and jobs of this host have: the system's, else hostd's own."""
    version = re.fullmatch(r"python3\.(\d+)", os.path.basename(os.path.realpath(SYSTEM_PYTHON)))
    if version and int(version[1]) >= 9:
        return SYSTEM_PYTHON
    own = os.path.realpath(sys.executable)
    current = re.sub(r"/versions/[^/]+/", "/current/", own)  # An upgrade removes old versions.
    return current if os.path.exists(current) else own


def is_ours(path: str) -> bool:
    """Whether ``write`` has made this file."""
    try:
        with open(path, "rb") as file:
            head = file.read(1_024)
    except OSError:
        return False
    return MARK.encode() in head


def are_first_on(path: str) -> bool:
    """Whether a PATH finds these commands before any others of their names, and they can run."""
    places = (os.path.join(directory, "srun") for directory in path.split(":"))
    found = next((each for each in places if os.access(each, os.X_OK)), None)
    if found is None or not is_ours(found):
        return False
    with open(found, "rb") as file:
        return os.path.exists(file.readline()[2:].split()[0])


def write(directory: str, python: str, run_dir: str) -> None:
    """Each command replaces an earlier one in one step."""
    if not os.path.isdir(directory):
        os.makedirs(directory)
        os.chmod(directory, 0o755)  # noqa: S103 - programs for all users
    for command in COMMANDS:
        path = os.path.join(directory, command)
        with open(new := f"{path}.{os.getpid()}", "x", encoding="utf-8") as file:
            file.write(_TEXT.format(python=python, run_dir=run_dir, command=command))
        os.chmod(new, 0o755)  # noqa: S103
        os.replace(new, path)
