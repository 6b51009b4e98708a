"""The linker's cache as hostd reads and writes it, beside glibc's own ldconfig."""

from __future__ import annotations

import platform
import random
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from hostd.runtime.oci.linker_cache import PATH, LinkerCache
from tests.fakes.nvidia_host import build_library

HWCAPS = "glibc-hwcaps/x86-64-v2" if platform.machine() == "x86_64" else "other"


def listing(cache):
    lines = subprocess.check_output(["ldconfig", "-p", "-C", cache], text=True).splitlines()
    return [line for line in lines if "=>" in line]


def test_this_machines_cache_is_sorted_and_written_as_ldconfig_does(tmp_path):
    cache = LinkerCache.parse(Path(PATH).read_bytes())
    backwards = sorted(cache.entries, key=lambda each: each.name)
    (tmp_path / "ours").write_bytes(LinkerCache((), cache.hwcaps).with_first(backwards).encode())

    assert len(cache.entries) > 20
    assert listing(tmp_path / "ours") == listing(PATH)


@pytest.mark.parametrize("layout", ["new", "compat"])
def test_both_layouts_and_hardware_capabilities_are_kept(tmp_path, layout):
    names = ["libx.so.2", "libx.so.10", "libx-a.so.1", "libx2.so"]
    for name in (*names, *[f"{HWCAPS}/libx.so.2"] * (layout == "new")):
        build_library(tmp_path / "lib" / name, Path(name).name)
    (tmp_path / "etc").mkdir()
    subprocess.run(["ldconfig", "-r", tmp_path, "-c", layout, "/lib"], check=True)
    theirs = tmp_path / PATH[1:]
    (tmp_path / "ours").write_bytes(LinkerCache.parse(theirs.read_bytes()).with_first([]).encode())

    assert len(listing(theirs)) >= len(names)
    assert listing(tmp_path / "ours") == listing(theirs)


def test_a_damaged_cache_is_a_value_error_or_a_cache():
    small = LinkerCache(LinkerCache.parse(Path(PATH).read_bytes()).entries[:5], (b"v2",)).encode()
    chance = random.Random(0)
    for _ in range(2_000):
        data = bytearray(small[: chance.choice([len(small), chance.randrange(1, len(small))])])
        data[chance.randrange(len(data))] = chance.randrange(256)
        with suppress(ValueError):
            LinkerCache.parse(bytes(data)).with_first([]).encode()
    with pytest.raises(ValueError, match="cut short"):
        LinkerCache.parse(small[:30])
