"""The bundle's lock files fit pyproject.toml, and a package that differs from them is refused."""

import json
import tomllib

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from hostd.errors import ConfigError
from hostd.installation import locks
from scripts.bundle import lock


def test_every_library_of_a_host_is_pinned_with_a_hash_to_a_version_that_fits():
    project = tomllib.loads((lock.HERE.parents[1] / "pyproject.toml").read_text())["project"]
    pins = locks.python_pins()
    for wanted in map(
        Requirement, project["dependencies"] + project["optional-dependencies"]["host"]
    ):
        if wanted.marker is None or wanted.marker.evaluate({"python_version": lock.PYTHON}):
            pin = pins.get(canonicalize_name(wanted.name), "")
            assert "--hash=sha256:" in pin, f"{wanted} is not pinned: run make lock"
            assert pin.split()[0].partition("==")[2] in wanted.specifier, f"{wanted}: run make lock"


def test_a_conda_package_with_another_hash_is_refused(tmp_path):
    (tmp_path / "conda-meta").mkdir()
    for line in lock.conda_lock("linux-64").read_text().splitlines()[1:]:
        record = dict(zip(("name", "version", "build", "sha256"), line.split(), strict=True))
        (path := tmp_path / f"conda-meta/{record['name']}.json").write_text(json.dumps(record))
    lock.check_conda(tmp_path, "linux-64")
    path.write_text(json.dumps({**record, "sha256": "0" * 64}))
    with pytest.raises(ConfigError, match=record["name"]):
        lock.check_conda(tmp_path, "linux-64")
