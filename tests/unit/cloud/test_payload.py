"""What an instance is sent, and what is said beforehand when that is slow or impossible."""

import io
import platform
import tarfile

import pytest

from hostd.cloud.bootstrap.boot import BootError
from hostd.cloud.bootstrap.payload import check_payload, payload_for
from hostd.peer import installer


def write_archive(path, architecture, version=installer.VERSION):
    members = {
        "manifest": f"version={version}\narchitecture={architecture}\n".encode(),
        "runtime.tar.gz": b"r" * 1_500_000,
        "program.tar.gz": b"program",
        "base-image.tar.zst": b"image" * 1_000,
        "hostd.whl": b"wheel",
    }
    with tarfile.open(path, "w", format=tarfile.USTAR_FORMAT) as archive:
        for name, content in members.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return members


def test_an_archive_is_sent_without_its_base_image(tmp_path):
    members = write_archive(tmp_path / installer.archive_name(architecture="aarch64"), "aarch64")
    payload = payload_for("arm64", str(tmp_path))
    sent = b"".join(payload.pieces())
    assert len(sent) == payload.size
    with tarfile.open(fileobj=io.BytesIO(sent)) as archive:
        found = {entry.name: archive.extractfile(entry).read() for entry in archive}
    del members["hostd.whl"]
    assert found == {**members, "base-image.tar.zst": b""}
    assert check_payload("arm64", str(tmp_path)).level == "ok"


def test_a_host_sends_its_own_archive_only_to_its_own_architecture(tmp_path, monkeypatch):
    own, path = platform.machine(), tmp_path / "bundle.tar"
    write_archive(path, own)
    monkeypatch.setattr(installer, "kept_archive", lambda: installer.Archive(path, ""))
    monkeypatch.setattr(installer, "wheel", lambda: b"wheel")
    assert payload_for(own, "").path == path
    other = "aarch64" if own == "x86_64" else "x86_64"
    payload = payload_for(other, str(tmp_path))
    assert (payload.name, b"".join(payload.pieces())) == (installer.wheel_name(), b"wheel")
    finding = check_payload(other, "")
    assert finding.level == "warning"
    assert "pip" in finding.text
    assert "cloud bake" in finding.hint


@pytest.mark.parametrize("fault", ["version", "architecture", "cut", "text"])
def test_a_wrong_archive_is_refused_before_a_launch(tmp_path, fault):
    path = tmp_path / installer.archive_name(architecture="x86_64")
    architecture = "aarch64" if fault == "architecture" else "x86_64"
    write_archive(path, architecture, "0.0.1" if fault == "version" else installer.VERSION)
    if fault in ("cut", "text"):
        path.write_bytes(path.read_bytes()[:100_000] if fault == "cut" else b"404")
    finding = check_payload("x86_64", str(tmp_path))
    assert (finding.level, finding.hint) == ("error", "make bundle writes one")
    with pytest.raises(BootError, match="is no whole bundle"):
        payload_for("x86_64", str(tmp_path))


def test_an_architecture_that_hostd_lacks_is_refused():
    finding = check_payload("arm64_mac", "")
    assert (finding.level, finding.text) == ("error", "hostd does not run on arm64_mac")
