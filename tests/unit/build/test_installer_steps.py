"""The daemon recognizes the SDK's steps of pip and uv, which it serves from the wheel store."""

from types import SimpleNamespace

import msgspec
import pytest

import hostd
from hostd import model
from hostd.build.python.wheels import installer_args
from hostd.sdk.recipe import build_request
from hostd.sdk.upload import Contents

SLIM = hostd.Image.debian_slim()


def last_step(image):
    request = msgspec.convert(build_request(image, Contents()), model.BuildRequest)
    step = request.recipe.steps[-1]
    return tuple(step.args or ("/bin/sh", "-c", step.command))


def uses_store(args, passwords=()):
    changed = installer_args(SimpleNamespace(args=args, stdin=None, mounts=(), passwords=passwords))
    return changed is not None and "wheel_step.py" in " ".join(changed)


@pytest.mark.parametrize(
    "image",
    [
        SLIM.pip_install("a"),
        SLIM.uv_pip_install("a"),
        SLIM.uv_pip_install("a", uv_version="0.8.22"),
    ],
    ids=["pip", "uv", "a version of uv"],
)
def test_an_installer_s_step_uses_the_store(image):
    assert uses_store(last_step(image))


def test_a_step_with_a_password_does_not():
    assert not uses_store(("python3", "-m", "pip", "install", "private"), passwords=("s3cret",))


def test_a_user_s_own_command_does_not():
    *shell, script = last_step(SLIM.uv_pip_install("a"))

    assert not uses_store((*shell, f"true\n{script}"))
    assert not uses_store(last_step(SLIM.run_commands("uv pip install a")))
