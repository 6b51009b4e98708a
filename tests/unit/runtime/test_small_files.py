"""The small files of containers."""

from hostd.runtime import small_files


def test_a_file_is_replaced_and_read_whole(tmp_path):
    path = tmp_path / "file"
    small_files.write_bytes(path, b"x" * 100_000)
    assert small_files.read_text(path) == "x" * 100_000
    small_files.write_bytes(path, b"short")
    assert small_files.read_text(path) == "short"


def test_a_directory_goes_with_all_below_it_and_nothing_behind_its_links(tmp_path):
    kept = tmp_path / "kept"
    kept.mkdir()
    (kept / "file").touch()
    for name in ("flat", "deep/below"):
        (tmp_path / name).mkdir(parents=True)
        (tmp_path / name / "link").symlink_to(kept)
    (tmp_path / "link").symlink_to(kept)
    for name in ("flat", "deep", "link", "absent"):
        small_files.remove_directory(tmp_path / name)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["kept", "link"]
    assert (kept / "file").exists()
