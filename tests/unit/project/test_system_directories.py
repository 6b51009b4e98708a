"""Tests cannot change the machine's /etc and /usr, and say which of them lack a tool."""

import os
import tempfile

import pytest

from hostd.fs import mounting
from tests.support.programs import require
from tests.support.system_directories import ETC_SOURCE


@pytest.mark.root
@pytest.mark.parametrize("directory", ["/usr", "/usr/bin", "/usr/local"])
def test_usr_is_read_only(directory):
    with pytest.raises(OSError, match="Read-only"), tempfile.TemporaryFile(dir=directory):
        pass


@pytest.mark.root
def test_etc_is_a_copy():
    (copy,) = {each.device for each in mounting.mount_entries() if each.source == ETC_SOURCE}
    device = os.stat("/etc/passwd").st_dev
    assert f"{os.major(device)}:{os.minor(device)}" == copy


@pytest.mark.parametrize(
    ("ci", "reason"), [("", "^not here: absent-tool"), ("true", "^absent-tool")]
)
def test_missing_tool_is_an_allowed_skip_only_outside_ci(monkeypatch, ci, reason):
    monkeypatch.setenv("CI", ci)
    with pytest.raises(pytest.skip.Exception, match=reason):
        require("absent-tool")
