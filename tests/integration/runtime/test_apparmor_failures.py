"""Containers run on a host whose AppArmor does not work. tests/vm has one whose AppArmor does."""

from __future__ import annotations

import os

import pytest
from structlog.testing import capture_logs

from hostd.runtime.oci import apparmor

pytestmark = pytest.mark.root

WARNING = "the host's AppArmor profiles apply inside containers"


@pytest.fixture
def logs(request, tmp_path, monkeypatch):
    """Imitate a host with these loaded profiles and this parser, and yield what hostd logs."""
    loaded, parser = request.param
    monkeypatch.setattr(apparmor, "PROFILE", "never-loaded")
    monkeypatch.setattr(apparmor, "PARSER", "imitated-parser")
    monkeypatch.setattr(apparmor, "LOADED_PROFILES", tmp_path / "profiles")
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    apparmor.LOADED_PROFILES.write_text(loaded)
    if parser:
        (tmp_path / apparmor.PARSER).write_text(f"#!/bin/sh\n{parser}\n")
        (tmp_path / apparmor.PARSER).chmod(0o755)
    with capture_logs() as captured:
        yield captured


@pytest.mark.parametrize(
    ("logs", "why"),
    [
        pytest.param(("gs (enforce)\n", ""), "imitated-parser", id="no parser"),
        pytest.param(("", "echo not permitted >&2; exit 1"), "not permitted", id="parser fails"),
        pytest.param(("", "exit 0"), "", id="the OCI runtime cannot apply the profile"),
    ],
    indirect=["logs"],
)
async def test_containers_run_without_the_profile_after_one_warning(logs, why, ward):
    ended, _ = await ward.python("pass")

    assert ended.status == 0
    (warning,) = (each for each in logs if each["event"] == WARNING)
    assert why in warning["why"]


@pytest.mark.parametrize("logs", [("", "")], indirect=True)
async def test_a_host_without_parser_and_profiles_gets_no_warning(logs, ward):
    ended, _ = await ward.python("pass")

    assert ended.status == 0
    assert WARNING not in [each["event"] for each in logs]
