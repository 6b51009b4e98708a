"""The builder's side of a step that sets a project up (``hostd/sdk/projects/DESIGN.md``)."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence

import msgspec
from blake3 import blake3

from hostd.build.copying import AnySource
from hostd.build.mounts import Mount
from hostd.build.steps import RunWork
from hostd.errors import Error, ImageBuildError
from hostd.fs import FileSystem, ImageStore, Tree
from hostd.fs.versions.patching import view_of
from hostd.ids import Digest, ImageId
from hostd.migrations.online.project_reports import StoredReport
from hostd.model import ImageConfig
from hostd.model.projects import ProjectPlan, ProjectReport, SetUpProject
from hostd.runtime.spec import LIB_TARGET
from hostd.shared.addresses import HIDDEN

SOURCE, REPORT = "/run/hostd/source", b"/.hostd/project.json"
"""As in ``hostd/runner/project``."""
REPORT_BYTES_MAX = 32 << 20
"""This is enough for the digests of 200,000 files."""
_PROGRAM_REVISION = "7e2a48e9f56206bf64374ecd9ad0ad9d018c6ae03dde72a7095640f0b126c473"
"""This text stands for ``hostd/runner/project`` in the step's key.

A change of it makes every lab build all its projects again, which can take hours and may resolve
other versions. So change it only if the new program cannot work on the images of the earlier one.
"""
_INPUT_THAT_DIFFERS = {"/modification times": "unknown"}
"""No project has this path, so whoever compares the inputs asks for the step to run again."""
AGENT = Mount(kind="ssh", target="/run/hostd/ssh-agent", id="default", is_required=True)
_START = f"""\
for needs in "and __import__('importlib.util').util.find_spec('pip')" ""; do
    for python in /usr/bin/python3 python3 /usr/local/bin/python3 /opt/conda/bin/python3; do
        "$python" -Ic "import sys; sys.exit(not (sys.version_info >= (3, 8) $needs))" 2>/dev/null &&
            exec "$python" -X utf8 -IBc "import sys; sys.path.insert(0, '{LIB_TARGET}')
from hostd.runner.project.main import main; main()"
    done
done
echo "this step needs Python 3.8 or later in the image; --apt python3-pip adds it" >&2
exit 1
"""
"""The project's own Python may be too old for the program, or lack the pip that fetches tools."""
_VALUE = r"""(?:"(?:\\.|[^"\\])*"?|'[^']*'?|\\.|[^\s;&|"'\\])+"""
_ASSIGNMENT = re.compile(rf"""(?<![^\s;&|("'])(?P<name>[A-Za-z_]\w*)\+?=(?!=){_VALUE}""")
_EXPORTS = re.compile(r"\b(export|declare|typeset|set -\w*a|allexport)")


def without_values(command: str) -> str:
    """Return a shell command that anybody may see, without the values of its variables."""
    exports = _EXPORTS.search(command) is not None

    def hide(found: re.Match[str]) -> str:
        # Without an export, a name in small letters is a package, as in conda install numpy=2.
        is_variable = exports or found["name"].isupper()
        return f"{found['name']}={HIDDEN}" if is_variable else found[0]

    return _ASSIGNMENT.sub(hide, command)


def may_have_exports(images: ImageStore, image: ImageId) -> bool:
    """Return whether a project's step may have made an image, or one below it. It blocks."""
    try:
        return view_of(images, image).tree.lookup(REPORT) is not None
    except Error:
        return True


def work_of(step: SetUpProject, files: AnySource, secrets: Sequence[Mount]) -> RunWork:
    """Return the command of the step, whose key does not depend on the files."""
    lent = [*secrets, *([AGENT] if step.known_hosts is not None else [])]
    names = [each.variable or each.target for each in lent]
    keyed = [_PROGRAM_REVISION, step.owner, step.identity, step.plan, names]
    return RunWork(
        args=("/bin/sh", "-c", _START),
        stdin=msgspec.json.encode(
            {
                "plan": step.plan,
                "git_tag": step.git_tag,
                "known_hosts": step.known_hosts,
                "has_times": step.times_ns is not msgspec.UNSET,
            }
        ),
        mounts=(Mount(kind="bind", target=SOURCE, files=files, read_only=True), *lent),
        has_sdk=True,
        identity=blake3(msgspec.json.encode(keyed, order="deterministic")).hexdigest(),
        is_project=True,
        lacks_files=step.files is None,
    )


def is_project_command(args: Sequence[str]) -> bool:
    """Return whether a command is that of a project's step."""
    return args[-1] == _START


def installs_wheels(args: Sequence[str], stdin: bytes | None) -> bool:
    """Return whether a command is that of a project's step that can use the wheel store."""
    if not is_project_command(args):
        return False
    try:
        plan = msgspec.json.decode(stdin or b"", type=_Input).plan
    except msgspec.DecodeError:
        return False
    return plan.tool in ("uv", "script", "pip", "poetry")


class _Input(msgspec.Struct):
    plan: ProjectPlan


class Reports:
    """Reads the reports that such steps leave in their images."""

    def __init__(self, images: ImageStore, fs: FileSystem) -> None:
        self._images, self._fs = images, fs

    async def of_image(self, image: ImageId, *, wants_times: bool) -> ProjectReport:
        """Return the report of a finished image, without loading its tree.

        Args:
            wants_times: whoever asks can run the step again with the files' real times.
        """
        view = await asyncio.to_thread(view_of, self._images, image)
        if (node := view.tree.lookup(REPORT)) is None:
            raise _unusable("it is missing")
        stored = await self._decoded(node.inline, node.digest)
        inputs = stored.inputs
        if wants_times and (stored.may_depend_on_wrong_times() or stored.may_lack_its_changes()):
            inputs = {**inputs, **_INPUT_THAT_DIFFERS}
        return ProjectReport(
            inputs=inputs,
            replaced=stored.replaced,
            variables=stored.variables,
            warnings=stored.warnings,
        )

    async def replaced_in(self, tree: Tree) -> dict[str, str]:
        """Return the ``replaced`` of an image's last report, if it has one."""
        node = tree.lookup(REPORT)
        if node is None or node.size > REPORT_BYTES_MAX:
            return {}
        return (await self._decoded(node.inline, node.digest)).replaced

    async def activated(self, config: ImageConfig, tree: Tree) -> ImageConfig:
        """Return the configuration with the variables that the step has exported."""
        node = tree.lookup(REPORT)
        if node is None or node.size > REPORT_BYTES_MAX:
            raise _unusable("it is missing or too large")
        report = await self._decoded(node.inline, node.digest)
        return msgspec.structs.replace(config, env={**config.env, **report.variables})

    async def _decoded(self, data: bytes | None, digest: Digest | None) -> StoredReport:
        if not data and digest is not None:
            await self._fs.have_blob(digest)
            data = await asyncio.to_thread(self._images.cas.read, digest)
        try:
            return msgspec.json.decode(data or b"", type=StoredReport)
        except msgspec.DecodeError as error:
            raise _unusable(str(error)) from None


def _unusable(why: str) -> ImageBuildError:
    return ImageBuildError(f"the step's report {REPORT.decode()} cannot be used: {why}")
