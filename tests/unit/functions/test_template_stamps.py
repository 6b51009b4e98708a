"""Which changes in a container's mounts make a template outdated."""

import os
import shutil
import subprocess
from contextlib import closing

import pytest

from hostd.agent.functions.template_files import Watch, first_changed, stamps_in

LISTED = {"/ml/pkg", "/ml/packed.zip", "/ml/inner"}
PATHS = {
    *LISTED,
    *("/ml", "/ml/pkg/a.py", "/ml/link.py", "/ml/absent/b.py", "/ml/other", "/ml/inner/c.py"),
    "/usr/lib/os.py",
    "/ml2/d.py",
}


@pytest.fixture
def sources(tmp_path):
    for name in ("ml/pkg/a.py", "ml/packed.zip", "ml/other/e", "ml/inner/c.py", "inner/c.py"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(name)
    (tmp_path / "ml/link.py").symlink_to("other/e")
    return {"/ml": tmp_path / "ml", "/ml/inner": tmp_path / "inner"}


def test_each_path_in_a_mount_gets_the_stamp_of_its_kind(sources):
    stamps = stamps_in(sources, PATHS, LISTED)

    assert {path: s[0] if isinstance(s, tuple) else s for path, s in stamps.items()} == {
        "/ml": "directory",
        "/ml/pkg": {"a.py"},
        "/ml/pkg/a.py": len("ml/pkg/a.py"),
        "/ml/packed.zip": len("ml/packed.zip"),
        "/ml/link.py": len("ml/other/e"),
        "/ml/absent/b.py": None,
        "/ml/other": "directory",
        "/ml/inner": {"c.py"},
        "/ml/inner/c.py": len("inner/c.py"),
    }


@pytest.mark.parametrize(
    ("written", "changed"),
    [
        ("ml/pkg/a.py", "/ml/pkg/a.py"),
        ("ml/pkg/new.py", "/ml/pkg"),
        ("ml/packed.zip", "/ml/packed.zip"),
        ("ml/other/e", "/ml/link.py"),
        ("ml/absent/b.py", "/ml/absent/b.py"),
        ("inner/c.py", "/ml/inner/c.py"),
        ("ml/inner/c.py", None),
        ("ml/other/new", None),
        ("ml/new", None),
    ],
)
def test_only_a_change_of_what_was_looked_at_counts(sources, tmp_path, written, changed):
    stamps = stamps_in(sources, PATHS, LISTED)

    (tmp_path / written).parent.mkdir(exist_ok=True)
    (tmp_path / written).write_text("something of another length")

    assert first_changed(stamps, sources) == changed


def test_a_removed_package_counts(sources):
    stamps = stamps_in(sources, PATHS, LISTED)

    shutil.rmtree(sources["/ml"] / "pkg")

    assert first_changed(stamps, sources) in ("/ml/pkg", "/ml/pkg/a.py")


@pytest.mark.slow
@pytest.mark.root
def test_a_small_file_counts_also_after_more_files_than_the_kernels_usual_queue_holds(tmp_path):
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", tmp_path], check=True)
    try:
        paths = [tmp_path / f"{number}" for number in range(17_000)]
        for path in paths:
            path.write_text("" if path is paths[-1] else "larger")
        with closing(Watch(os.getpid(), [str(tmp_path)], has_gpu=False)) as watch:
            for path in paths:
                path.read_bytes()
            stamps = watch.stamps()

        paths[-1].write_text("changed")

        assert first_changed(stamps, {str(tmp_path): tmp_path}) == str(paths[-1])
    finally:
        subprocess.run(["umount", tmp_path], check=True)
