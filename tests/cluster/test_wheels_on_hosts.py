"""A wheel that one host has installed is neither unpacked nor compiled by another."""

import pytest

from tests.base_image import copy_base_image
from tests.cluster.lab import Lab
from tests.cluster.test_steps_and_shells import context, cordoned
from tests.integration.build.wheel_index import PACKAGES

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long, pytest.mark.whole_image]


def test_hosts_share_the_wheel_store(tmp_path, monkeypatch):
    wheels = tmp_path / "wheels"
    wheels.mkdir()
    for name, data in PACKAGES.items():
        (wheels / name).write_bytes(data)
    monkeypatch.setenv("PIP_FIND_LINKS", str(wheels))
    lab = Lab(2)
    leader, other = lab.hosts
    copy_base_image(other.data_dir)

    def build(parent, package):
        install = f'RUN ["python3", "-m", "pip", "install", "--no-index", "{package}"]'
        steps = f"WORKDIR /{parent}\n{install}\nRUN python3 -c 'import {package}'"
        built = leader.hostctl("build", context(tmp_path / "context", steps), timeout_s=300)
        assert built.returncode == 0, built.stderr
        return built.stderr

    with lab:
        lab.join_all()
        assert "new: 1, compiled: 1" in build("a", "plain")
        with cordoned(leader):
            said = build("b", "plain")
            assert "running on host" in said
            assert "new: 0, compiled: 0" in said
            assert "new: 2, compiled: 2" in build("c", "tool")
        said = build("d", "tool")
        assert "new: 0, compiled: 0" in said
