"""Downloads onto disks that cannot hold every name, and the part files of killed downloads."""

import os
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hostd.sdk.platform.names import WARNINGS_MAX, Disk, LocalNames, probe
from hostd.sdk.transfer.download_target import REFUSED, RemoteFile, Target
from tests.daemon_process import ROOT

NTFS = Disk(ignores_case=True, has_windows_rules=True)
APFS = Disk(ignores_case=True, ignores_accent_form=True)
HFS = APFS._replace(changes_accent_form=True)
COMPOSED, DECOMPOSED = "caf\xe9", "cafe\u0301"
NAMES = ["a", "A", "a.", "a%2E", "a:", "A%3a", "nul", "NUL_", COMPOSED, DECOMPOSED]


def names_on(disk, root="/nonexistent", said=None):
    return LocalNames(str(root), ([] if said is None else said).append, disk)


def test_a_disk_of_linux_holds_any_name_and_the_probe_leaves_nothing(tmp_path):
    assert probe(str(tmp_path)) == Disk()
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize(
    ("path", "local"),
    [
        ("10:30/log", "10%3A30/log"),
        ("Aux.tar.gz", "Aux_.tar.gz"),
        ("com1", "com1_"),
        ("end. ", "end.%20"),
        ("..\\x", "..%5Cx"),
        ("a\nb", "a%0Ab"),
        ("auxiliary", "auxiliary"),
    ],
)
def test_a_name_that_windows_refuses_is_changed_with_a_warning(path, local):
    said = []
    assert names_on(NTFS, said=said).local(path) == local
    assert len(said) == (path != local)


@given(
    st.sampled_from([NTFS, APFS]),
    st.lists(st.lists(st.sampled_from(NAMES), min_size=1, max_size=2).map("/".join), unique=True),
)
def test_no_two_paths_share_a_place(disk, paths):
    names = names_on(disk)
    assert len({disk.key(names.local(each)) for each in paths}) == len(paths)


@pytest.mark.parametrize("pair", [("N.txt", "n.txt"), (COMPOSED, DECOMPOSED)])
def test_a_later_download_gives_the_same_names_in_any_order(tmp_path, pair):
    first = list(map(names_on(APFS, tmp_path).local, pair))
    for each in first:
        (tmp_path / each).touch()
    assert first[1] != pair[1]
    assert list(map(names_on(APFS, tmp_path).local, pair[::-1])) == first[::-1]


def test_a_name_that_the_disk_has_decomposed_is_found_again(tmp_path):
    (tmp_path / DECOMPOSED).touch()
    assert names_on(HFS, tmp_path).local(COMPOSED) == COMPOSED


def test_a_link_leads_to_the_new_name():
    names = names_on(APFS)
    names.local("Run/x")
    assert names.link_target("best/link", "../run/x") == f"../{names.local('run')}/x" != "../run/x"


def test_many_changes_are_counted():
    names = names_on(NTFS, said=(said := []))
    for number in range(1000):
        names.local(f"{number}?")
    names.finish()
    assert said[WARNINGS_MAX:] == ["1,000 names are changed in all"]


@pytest.mark.parametrize("refused", ["x" * 300, "x" * 300 + "/inside"], ids=["file", "directory"])
def test_a_refused_name_does_not_stop_the_rest(tmp_path, refused):
    target = Target(str(tmp_path), replaces="none")
    for path in (refused, "z"):
        if target.wants(each := RemoteFile(path, "file", 1, 0, 0o644, "")):
            target.write(each, [b"1"])
    assert target.finish().skipped[refused] == REFUSED
    assert os.listdir(tmp_path) == ["z"]


WRITER = """
import sys
from hostd.sdk.transfer.download_target import RemoteFile, Target
target, file = Target(sys.argv[1], replaces="all"), RemoteFile("d/a", "file", 1, 0, 0o644, "")
target.wants(file)
target.write(file, map(input, ["writing\\n"]))
"""


def test_a_part_file_is_removed_once_its_writer_is_dead(tmp_path):
    def left_by_next_download():
        Target(str(tmp_path), replaces="all").wants(RemoteFile("d", "directory", 0, 0, 0o755, ""))
        return os.listdir(tmp_path / "d")

    command = [sys.executable, "-c", WRITER, tmp_path]
    with subprocess.Popen(
        command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as writer:
        writer.stdout.readline()
        assert len(left_by_next_download()) == 1
        writer.kill()
    (of_other_machine := tmp_path / f"d/.hostd-{writer.pid}@00000000.part").touch()
    assert left_by_next_download() == [of_other_machine.name]
