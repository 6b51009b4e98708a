"""Builds projects in a lab of ``tests/integration/build/wheel_lab.py``."""

import random
import re

import msgspec
import pytest

import hostd
from hostd.build.python.wheels import Installation
from hostd.model.projects import ProjectPlan, SetUpProject
from hostd.runner.project.tool_versions import TESTED

INSTALLERS_OWN = re.compile(r"\.dist-info/(RECORD|uv_\w+\.json)$|/__pycache__/_virtualenv\.")
"""These files differ between an installation with the wheel store and one without."""
PREVIOUS = "hostd: as in the previous environment: "
AFRESH = "hostd: installing without the previous environment: "


def project_of(lab, tool, versions):
    """Return the plan's fields and the files of a project that pins these versions."""
    return project_with(lab, tool, [f"{name}=={at}" for name, at in sorted(versions.items())])


def project_with(lab, tool, requirements):
    """Return the plan's fields and the files of a project with these requirements."""
    if tool in ("pip", "uv pip"):
        plan = {"tool": "pip", "installer": tool.split()[0], "arguments": ["-r", "r.txt"]}
        return plan, {"r.txt": "\n".join(requirements)}
    lab.offer("pip==26.3.1")
    if tool == "script":
        text = f"# /// script\n# dependencies = {requirements}\n# ///\n"
        return {"tool": tool, "file": "s.py"}, {"s.py": text}
    text = '[project]\nname = "p"\nversion = "1"\nrequires-python = "==3.11.*"\n'
    text += f"dependencies = {requirements}\n"
    if tool == "poetry":
        lab.offer(f"poetry=={TESTED['poetry']}", with_dependencies=True)
        text += f'[[tool.poetry.source]]\nname = "lab"\nurl = "{lab.url}"\n'
    return {"tool": tool, "file": f"{tool}.lock"}, {"pyproject.toml": text}


async def try_build(lab, plan, files, *, base=None, owner="", force=False):
    """Run a project's step, and return its image or None, and its log."""
    request = await lab.request(base or hostd.Image.debian_slim())
    step = SetUpProject(
        title="install",
        plan=ProjectPlan(root="/root/job", **plan),
        identity=random.randbytes(32).hex(),
        files=[
            await lab.workshop.upload(
                f"/{path}", text if isinstance(text, bytes) else text.encode()
            )
            for path, text in files.items()
        ],
    )
    request.recipe.steps.append(step)
    return await lab.run(msgspec.structs.replace(request, force=force), owner)


async def build(lab, plan, files, *, uses_store=True, is_afresh=False, **options):
    """Run a project's step that must succeed, and return its image and its log."""
    with pytest.MonkeyPatch.context() as patch:
        if not uses_store:
            patch.setattr("hostd.build.executor.installer_args", lambda _: None)
        if is_afresh:
            always = property(lambda _: True, lambda *_: None)
            patch.setattr(Installation, "is_afresh", always, raising=False)
        image, said = await try_build(lab, plan, files, **options)
    assert image is not None, said
    return image, said
