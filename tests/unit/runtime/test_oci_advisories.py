"""What doctor says about the known holes of the OCI runtime."""

from __future__ import annotations

from pathlib import Path

import pytest

import hostd
from hostd.config import Config, RuntimeConfig
from hostd.model import DoctorCheck
from hostd.runtime.doctor.checks import check_oci


def judged(directory: Path, name: str, version: str) -> DoctorCheck:
    program = directory / name
    program.write_text(f"#!/bin/sh\necho {name} version {version}\n")
    program.chmod(0o755)
    return check_oci(Config(runtime=RuntimeConfig(oci=str(program))))


@pytest.mark.parametrize(
    ("name", "status", "versions"),
    [
        ("runc", "ok", "1.3.6 1.3.7 1.4.3 1.5.0 1.6.1 2.0.0 1.5.0+ds1"),
        ("runc", "info", "1.2.8 1.3.3 1.3.5 1.4.2 1.5.0-rc.1 1.4.3~rc1"),
        ("runc", "warn", "1.1.5+ds1-1+deb12u1 1.2.7 1.3.2 1.4.0-rc.1 unknown"),
        ("crun", "ok", "1.28 1.29.1"),
        ("crun", "info", "1.4.4 1.8.1 1.27.1"),
        ("crun", "warn", "0.17 1.4.3"),
    ],
)
def test_only_a_hole_that_work_can_use_is_a_warning(
    tmp_path: Path, name: str, status: str, versions: str
) -> None:
    found = {each: judged(tmp_path, name, each).status for each in versions.split()}
    assert found == dict.fromkeys(versions.split(), status)


def test_the_hole_of_debians_crun_is_named(tmp_path: Path) -> None:
    assert "hostd blocks its CVE-2026-47766" in judged(tmp_path, "crun", "1.8.1").found


def test_an_old_runc_is_told_which_releases_have_all_fixes(tmp_path: Path) -> None:
    assert judged(tmp_path, "runc", "1.1.5").fix == "install runc 1.3.6, 1.4.3, 1.5 or newer"


def test_the_runc_that_the_installer_brings_gets_no_warning(tmp_path: Path) -> None:
    lock = Path(hostd.__file__).with_name("installation") / "conda-linux-64.lock"
    (version,) = (e.split()[1] for e in lock.read_text().splitlines() if e.startswith("runc "))
    assert judged(tmp_path, "runc", version).status in ("ok", "info")
