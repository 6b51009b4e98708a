"""Makes an image feel like a person's machine: its home, its login shell's PATH, and hostctl."""

from __future__ import annotations

import os
import re
import shlex
from pathlib import Path, PurePosixPath

from hostd.agent.functions.function_spec import API_TARGET
from hostd.agent.functions.staging import FOR_HOSTCTL
from hostd.fs.ownership import Owner
from hostd.model import HostMount
from hostd.model.workspaces import WorkspaceRequest
from hostd.runtime.network.site_network import CA_VARIABLES, MORE_CA_VARIABLES
from hostd.runtime.oci import rootfs
from hostd.runtime.oci.bundle import DEFAULT_PATH, LOGIN_SCRIPT
from hostd.runtime.spec import IMPORT_DIRECTORY, LIB_TARGET
from hostd.shared.names import ROOT_NAMES

SKELETON = (".bashrc", ".profile")
SUDO_SETTINGS = "/etc/sudoers.d/00-hostd"
KEPT_BY_SUDO = (
    *("*_proxy", "*_PROXY", "APT_CONFIG", "XDG_CONFIG_DIRS", "PIP_*", "UV_*", "HOSTD_*"),
    *CA_VARIABLES,
    *MORE_CA_VARIABLES,
)
"""People type ``sudo apt install``, which must find the site's mirror and proxy too, and hostctl
must find its daemon."""
HOSTCTL_DIRECTORY = f"{LIB_TARGET}/{FOR_HOSTCTL}/bin"


def home_of(owner: str, request: WorkspaceRequest) -> str:
    """Return the path of a person's home in a workspace. A job has its own files in /root."""
    if owner in ROOT_NAMES:
        return "/root" if request.directory is None or request.has_home_of_job else "/home/root"
    return "/home/" + re.sub(r"[^\w.@-]", "_", owner)


def has_home_of_host(request: WorkspaceRequest, home: str) -> bool:
    """Return whether a host directory covers the home, as in a lab that has homes on NFS."""
    mounts = (each for each in request.mounts if isinstance(each, HostMount))
    return any(PurePosixPath(home).is_relative_to(each.path) for each in mounts)


def has_separate_home(request: WorkspaceRequest, home: str) -> bool:
    """Return whether the workspace's own directory on its host is mounted as the home."""
    return not (request.has_home_of_job or has_home_of_host(request, home))


def variables(given: dict[str, str], request: WorkspaceRequest, token: str) -> dict[str, str]:
    """Return the variables of the image and the secrets, with those for hostctl and the SDK."""
    python_paths = (given.get("PYTHONPATH"), f"{LIB_TARGET}/{IMPORT_DIRECTORY}")
    path = given.get("PATH", DEFAULT_PATH)
    return {
        "LANG": "C.UTF-8",
        "HOSTD_ATTEMPT": "1",  # A job's script that resumes by it runs here as on a first start.
        **given,
        "PATH": f"{path}:{HOSTCTL_DIRECTORY}",
        "PYTHONPATH": ":".join(filter(None, python_paths)),
        "HOSTD_WORKSPACE": request.name,
        "HOSTD_ENVIRONMENT": request.environment,
        "HOSTD_SOCKET": f"{API_TARGET}/hostd.sock",
        "HOSTD_TOKEN": token,
    }


def furnish_root(root: Path, owner: Owner, *, home: str, path: str) -> str:
    """Give root its home and login shells their PATH, and return root's shell. Blocks."""
    with rootfs.opened(root) as root_fd:
        shell = "/bin/bash" if "bash" in rootfs.list_directory(root_fd, "/bin") else "/bin/sh"
        lines = rootfs.read_text(root_fd, "/etc/passwd").splitlines()
        own = next((each.split(":") for each in lines if each.startswith("root:")), [])
        if len(own) == 7 and own[6] not in ("", "/bin/sh") and "nologin" not in own[6]:
            shell = own[6]  # The person may have chosen it with chsh.
        others = [each for each in lines if not each.startswith("root:")]
        passwd = "\n".join([f"root:x:0:0:root:{home}:{shell}", *others, ""])
        rootfs.place(root_fd, "/etc/passwd", passwd.encode(), owner=owner.uid)
        profile = f"export PATH={shlex.quote(path)}\n"
        profile += 'if [ -d "$HOME/.local/bin" ]; then PATH="$HOME/.local/bin:$PATH"; fi\n'
        rootfs.place(root_fd, LOGIN_SCRIPT, profile.encode(), owner=owner.uid)
        sudo = f'Defaults:root env_keep += "{" ".join(KEPT_BY_SUDO)}"\n'
        sudo += f'Defaults:root secure_path = "{DEFAULT_PATH}:{HOSTCTL_DIRECTORY}"\n'
        rootfs.place(root_fd, SUDO_SETTINGS, sudo.encode(), owner=owner.uid)
    return shell


def furnish_home(root: Path, home: Path, owner: Owner) -> None:
    """Give an empty home the image's settings for a new account. Blocks."""
    if any(home.iterdir()):
        return
    with rootfs.opened(root) as root_fd:
        for name in SKELETON:
            if text := rootfs.read_text(root_fd, f"/etc/skel/{name}"):
                (home / name).write_text(text)
                os.chown(home / name, *owner)
