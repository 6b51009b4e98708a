"""Which bundles a cluster takes, and which it refuses before anything is installed."""

from __future__ import annotations

import pytest

from hostd.errors import ConflictError, InvalidError, VersionMismatchError
from hostd.peer.upgrade import Bundle, Progress, Upgrades, check_bundle
from hostd.store import SCHEMA_VERSION
from tests.bundle import bundle_of


def test_bundle_tells_its_version() -> None:
    newer = (f"SCHEMA_VERSION = {SCHEMA_VERSION}", f"SCHEMA_VERSION = {SCHEMA_VERSION + 1}")
    assert check_bundle(bundle_of("9.9.9", {"store/schema.py": newer})) == (
        "9.9.9",
        SCHEMA_VERSION + 1,
    )


def test_a_version_that_cannot_read_the_state_is_refused() -> None:
    older = (f"SCHEMA_VERSION = {SCHEMA_VERSION}", "SCHEMA_VERSION = 0")
    with pytest.raises(VersionMismatchError, match="reads states up to schema 0"):
        check_bundle(bundle_of("0.0.1", {"store/schema.py": older}))


@pytest.mark.parametrize("content", [b"", b"no archive"])
def test_other_files_are_refused(content: bytes) -> None:
    with pytest.raises(InvalidError, match="no bundle of hostd"):
        check_bundle(content)


async def test_an_installation_under_way_accepts_only_its_own_bundle_again(monkeypatch, tmp_path):
    monkeypatch.setattr("hostd.peer.upgrade.installed_in", lambda: tmp_path)
    upgrades = Upgrades(data_dir=tmp_path, fs=None, cas=None, begin_anew=None)
    await upgrades.install(Bundle("9.9.9", "first"))

    assert await upgrades.install(Bundle("9.9.9", "first")) == Progress("installing", "9.9.9")
    with pytest.raises(ConflictError, match="being installed here already"):
        await upgrades.install(Bundle("9.9.9", "second"))
