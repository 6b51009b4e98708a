"""Adapts the steps that install packages to images that other people have set up. Pure.

None of this is a part of a step's key, so cached layers stay valid. A user's own commands are left
as they are, and fail where they would fail with Docker.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from hostd.build.order import StepOrder
from hostd.build.projects import is_project_command

_SDK_COMMAND: Final = re.compile(
    r"#: (uv |micromamba install|install Python )|set -e\ntag=|cd /\.poetry && "
    r"|apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y [^;&|]*"
    r"(&& rm -rf /var/lib/apt/lists/\*)?$"
)
"""The commands of ``sdk/image.py`` and ``sdk/installers.py`` begin like this."""
_LACKS_PIP: Final = re.compile(r"python[\d.]*: No module named pip$", re.MULTILINE)
_LACKS_RIGHTS: Final = re.compile(r"Permission denied(?! \(publickey)|are you root")
_WITH_PIP: Final = """\
add_pip() {
    python=$(command -v python3)
    python3 -m ensurepip --default-pip 2>/dev/null && return
    command -v uv && uv pip install --no-config --python "$python" pip && return
    if ! /usr/bin/python3 -c 'import pip' 2>/dev/null; then
        if command -v apt-get; then
            apt-get update && apt-get install -y --no-install-recommends python3-pip
        elif command -v apk; then
            apk add --no-cache py3-pip
        elif command -v dnf; then
            dnf install -y python3-pip
        fi
    fi
    python3 -c 'import pip' 2>/dev/null ||
        python3 "$(/usr/bin/python3 -c 'import pip; print(pip.__path__[0])')" install -I pip
}
(export DEBIAN_FRONTEND=noninteractive; add_pip) </dev/null >/dev/null
exec "$@"
"""


def installs_packages(args: Sequence[str]) -> bool:
    """Return whether a command comes from one of hostd's options or methods for packages."""
    if _WITH_PIP in args or tuple(args[:4]) == ("python3", "-m", "pip", "install"):
        return True
    return bool(args) and (is_project_command(args) or bool(_SDK_COMMAND.match(args[-1])))


def adapted(order: StepOrder) -> StepOrder:
    """Return an order with the variables by which its installer accepts the image's Python."""
    if not installs_packages(order.args):
        return order
    # An image is an environment of its own, whatever its distribution says (PEP 668).
    env = {**order.env, "PIP_BREAK_SYSTEM_PACKAGES": "1", "UV_BREAK_SYSTEM_PACKAGES": "1"}
    env["PIP_REQUIRE_VIRTUALENV"] = "0"
    if '"$tool/bin/uv" pip install --system' in order.args[-1]:
        env = {**_constraints_for_uv(order.env), **env}
    return replace(order, env=env)


def _constraints_for_uv(env: Mapping[str, str]) -> dict[str, str]:
    """The image's pins say nothing about the environment that ``uv sync`` has made."""
    files = env.get("PIP_CONSTRAINT", "").strip()
    return {"UV_CONSTRAINT": files} if files and env.get("VIRTUAL_ENV") != "/.uv/.venv" else {}


def mended(order: StepOrder, output: Sequence[str]) -> tuple[StepOrder, str] | None:
    """Return another way to run a step that has failed with this output, and the reason for it."""
    if not installs_packages(order.args):
        return None
    text = "\n".join(output)
    if _LACKS_PIP.search(text) and _WITH_PIP not in order.args:
        args = ("/bin/sh", "-c", _WITH_PIP, "sh", *order.args)
        return replace(order, args=args, user=""), "the image's Python has no pip, so it gets one"
    if _LACKS_RIGHTS.search(text) and order.user.partition(":")[0] not in ("", "0", "root"):
        why = f"the image's user {order.user} may not install this, so root does"
        return replace(order, user=""), why
    return None
