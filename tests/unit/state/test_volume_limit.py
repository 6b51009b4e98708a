"""The daemon refuses an upload that would bring a volume above its limit of names."""

import pytest

import hostd
from hostd.errors import ResourceExhaustedError
from hostd.ids import new_id
from tests.unit.state.test_deleted_volumes import put


def test_a_full_volume_keeps_its_files_and_takes_more_after_a_removal(host, monkeypatch):
    monkeypatch.setattr("hostd.fs.volumes.VOLUME_NAMES_MAX", 3)
    volume, taken = hostd.Volume.from_name(new_id("vo"), create_if_missing=True), []
    with pytest.raises(ResourceExhaustedError, match="may fill it with 3 at most") as refusal:
        for name in "abcde":
            put(volume, name, name.encode())
            taken.append(name)
    assert "archives" in refusal.value.hint
    assert [each.path for each in volume.listdir("/")] == taken != []
    volume.remove_file("a")
    put(volume, "z", b"z")
    assert b"".join(volume.read_file("z")) == b"z"
