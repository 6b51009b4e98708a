"""Nothing that a source holds makes an export write outside its destination, or a setuid file."""

import os
from contextlib import ExitStack, closing

import pytest

from hostd.export.catalog import Item
from hostd.export.folders import Folder
from hostd.export.sources import Sources
from hostd.export.writer import Writer, open_destination
from hostd.fs.tree import directory, small_file, symlink


def write(target, folder):
    sources = Sources([], "", ExitStack())
    with open_destination(target, sources) as top, closing(Writer(top, sources, id)) as writer:
        writer.write("item", folder)


@pytest.mark.parametrize("name", [b"..", b"../../escaped", b"link/escaped", b"a\0", b"n" * 300])
def test_a_name_that_no_file_can_have_is_named_and_the_rest_is_written(tmp_path, name):
    children = {b"link": symlink(bytes(tmp_path)), name: small_file(b"x"), b"\xff": small_file(b"")}
    write(tmp_path / "out", folder := Folder(directory(children=children)))
    assert len(folder.lacks) == 1
    assert os.listdir(tmp_path) == ["out"]
    assert sorted(os.listdir(bytes(tmp_path / "out/item"))) == [b"link", b"\xff"]


def test_a_program_loses_its_setuid_bit(tmp_path):
    write(tmp_path, Folder(directory(children={b"program": small_file(b"x", 0o6755)})))
    assert (tmp_path / "item/program").stat().st_mode & 0o7777 == 0o755


def test_an_owner_and_a_name_are_one_step_of_a_path_each():
    assert Item("volume", "vo-1", "..", "dev/a", False, 0, None).folder == "%2E./volumes/dev%2Fa"
