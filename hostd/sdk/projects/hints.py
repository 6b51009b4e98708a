"""Names the way out when the build of a project has failed for a well-known reason."""

from __future__ import annotations

import re

_HINTS = {
    r"Host key verification failed": (
        "--build-ssh trusts only the servers in your ~/.ssh/known_hosts; give that option, and"
        " connect to this server once with ssh"
    ),
    r"cannot run ssh|ssh: (command )?not found|No such file or directory: 'ssh'": (
        "for a private repository, --build-ssh lends your SSH agent to the build, and"
        " --build-secret NAME a token"
    ),
    r"Permission denied \(publickey": (
        "the server has accepted no key; give --build-ssh, and check that ssh-add -l lists yours"
    ),
    r"could not read (Username|Password)|Authentication failed for|HTTPUnauthorized": (
        "the repository needs a valid token: run hostctl secret create NAME"
        " GIT_CREDENTIALS=https://USER:TOKEN@HOST, and give --build-secret NAME"
    ),
    r"Failed to clone .*check your git configuration": (
        "a private repository needs --build-ssh, or a token in --build-secret NAME"
    ),
    r"hostd cannot install nvcc|CUDA_HOME environment variable is not set|nvcc: .*not found": (
        "hostd fetches nvcc in a lab with GPUs, for a PyTorch with CUDA 12 or later; otherwise give"
        " an --image that has nvcc, such as a devel tag of pytorch/pytorch"
    ),
    r"fetch (uv|pixi)\S* ended with status|no version of poetry": (
        "if the lab's mirror lacks this version, an admin names another in the setting build.env,"
        " as HOSTD_UV_VERSION, HOSTD_POETRY_VERSION or HOSTD_PIXI_VERSION"
    ),
    r"The user requested \(constraint\) \S+==": (
        "a constraint pins this package, as NVIDIA's images do through PIP_CONSTRAINT; choose"
        " versions that fit it or another image, or override it with"
        " --setup 'PIP_CONSTRAINT=/dev/null pip install PACKAGE'"
    ),
    r"installed by (debian|rpm)|distutils installed project": (
        "the image's distribution owns this package, so pip cannot replace it; use"
        " --setup 'pip install --ignore-installed --no-deps PACKAGE' for it, and then another"
        " --setup for the rest"
    ),
    r"python3: (command )?not found|python3\W.*not found in .PATH": (
        "the image has no python3 on its PATH; --python 3.12 adds one"
    ),
    r"No module named 'torch'": (
        "if a package needs PyTorch for its build, list torch in place of it, and add"
        " --setup 'pip install PACKAGE --no-build-isolation'"
    ),
    r"Cannot import 'setuptools|invalid command 'bdist_wheel'|named '(wheel|packaging|psutil)'": (
        "a build without isolation needs its tools first: add"
        " --setup 'pip install setuptools wheel packaging psutil' before it"
    ),
}


def hint_for(output: str) -> str | None:
    """Return the hint for the output of a failed step, if there is one."""
    return next((hint for pattern, hint in _HINTS.items() if re.search(pattern, output)), None)
