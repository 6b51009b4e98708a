"""Which steps are adapted to other people's images, and how often a failed one is tried again."""

import msgspec
import pytest

from hostd.build.python.other_images import adapted, installs_packages, mended
from hostd.sdk.image import Image

BASE = Image.from_name("theirs")


class Order(msgspec.Struct):
    args: tuple
    env: dict = {}
    user: str = ""


def order_of(image, **fields):
    step = [each for each in image.steps if isinstance(each, dict) and each["op"] == "run"][-1]
    return Order(tuple(step.get("args") or ("/bin/sh", "-c", step["command"])), **fields)


@pytest.mark.parametrize(
    "method", ["pip_install", "uv_pip_install", "apt_install", "micromamba_install"]
)
def test_each_installer_of_the_sdk_is_recognized(method):
    assert installs_packages(order_of(getattr(BASE, method)("six")).args)


def test_a_users_own_command_is_left_alone():
    order = order_of(BASE.run_commands("pip install six"), user="app")
    assert adapted(order) == order
    assert mended(order, ["Permission denied"]) is None


def test_uv_gets_the_constraints_of_pip():
    order = order_of(BASE.uv_pip_install("six"), env={"PIP_CONSTRAINT": "/pins.txt"})
    assert adapted(order).env["UV_CONSTRAINT"] == "/pins.txt"


@pytest.mark.parametrize("line", ["/env/bin/python3: No module named pip", "Permission denied"])
def test_a_step_is_mended_only_once_for_one_cause(line):
    order, _ = mended(order_of(BASE.pip_install("six"), user="app"), [line])
    assert mended(order, [line]) is None
