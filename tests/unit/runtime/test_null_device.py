"""A daemon that may not make devices still starts containers, and says what it does instead."""

import errno
import os
from unittest.mock import Mock

import pytest

from hostd.runtime.oci import null_device
from hostd.runtime.spawn import DEVNULL, Stdio


@pytest.fixture
def no_devices(tmp_path, monkeypatch):
    monkeypatch.setattr(null_device.syscalls, "detached_tmpfs", lambda _: os.open(tmp_path, 0))
    monkeypatch.setattr(os, "mknod", Mock(side_effect=OSError(errno.EPERM, "not permitted")))
    null_device._private_null.cache_clear()
    yield
    null_device._private_null.cache_clear()


def test_the_hosts_device_is_used_with_one_warning(no_devices, monkeypatch):
    monkeypatch.setattr(null_device, "log", log := Mock())
    streams = Stdio(DEVNULL, 7, DEVNULL)
    assert null_device.with_private_null(streams) == streams
    log.warning.assert_called_once()
