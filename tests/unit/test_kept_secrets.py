"""Files with tokens and keys: made once, whole, for root alone."""

from __future__ import annotations

from pathlib import Path

from hostd.peer.directories import kept_secret


def test_a_secret_is_made_once_and_only_its_owner_reads_it(tmp_path: Path) -> None:
    path = tmp_path / "api-token"
    assert kept_secret(path, lambda: "first") == "first"
    assert kept_secret(path, lambda: "second") == "first"
    assert path.stat().st_mode & 0o777 == 0o600


def test_an_empty_file_is_no_secret(tmp_path: Path) -> None:
    """As a full disk or a crash could leave it; an empty token would admit everybody."""
    path = tmp_path / "api-token"
    path.touch()
    assert kept_secret(path, lambda: "new") == "new"
    assert path.read_text().strip() == "new"
