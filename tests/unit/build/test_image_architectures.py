"""An image's architecture is read from its programs."""

import struct
from types import SimpleNamespace
from unittest import mock

import pytest

from hostd.build.image_architectures import ImageArchitectures
from hostd.fs import CAS, ImageStore
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.streaming.reader import ContentReader
from hostd.fs.tree import small_file, symlink
from hostd.model import ImageConfig, architectures
from tests.unit.control.test_image_cuda import tree_of

X86_LOADER, ARM_LOADER = "/lib64/ld-linux-x86-64.so.2", "/lib/ld-linux-aarch64.so.1"


def program(machine, order="<"):
    head = b"\x7fELF\2" + (b"\1" if order == "<" else b"\2")
    return small_file(head.ljust(18, b"\0") + struct.pack(f"{order}H", machine))


@pytest.fixture
def store(tmp_path):
    images = ImageStore(CAS(tmp_path / "cas"), tmp_path / "images")
    fs = SimpleNamespace(have_index=mock.AsyncMock(), reader=ContentReader(images.cas, None))
    return SimpleNamespace(images=images, fs=fs, reader=ImageArchitectures(images, fs))


@pytest.mark.parametrize(
    ("files", "found"),
    [
        ({"/bin/sh": program(62)}, "x86_64"),
        ({"/bin": symlink(b"usr/bin"), "/usr/bin/sh": program(183)}, "aarch64"),
        ({"/bin/sh": program(3)}, "x86_64"),
        ({"/bin/sh": program(22, ">")}, "s390x"),
        ({"/bin/sh": program(62), ARM_LOADER: "of a cross compiler"}, "x86_64"),
        ({"/bin/sh": "#!/bin/bash\n" * 5, "/usr/bin/python3": program(183)}, "aarch64"),
        ({"/app/server": program(183)}, "aarch64"),
        ({ARM_LOADER: "alone"}, "aarch64"),
        (
            {"/a.sh": small_file(b"#!/p\n", 0o755), "/p": program(62).replace(mode=0o100755)},
            "x86_64",
        ),
        ({"/sample.o": program(62)}, ""),
        ({f"/{each}": program(each).replace(mode=0o100755) for each in (62, 183)}, ""),
        ({ARM_LOADER: "one", X86_LOADER: "of two"}, ""),
        ({"/bin/sh": symlink(b"sh"), "/data.csv": "1,2"}, ""),
        ({"/bin/sh": small_file(b"\x7fELF")}, ""),
    ],
)
async def test_the_programs_decide(store, files, found):
    config = ImageConfig(workdir="/app", entrypoint=("./server",))
    assert await store.reader.of(store.images.save(tree_of(files), config)) == found


async def test_the_scheduler_hears_nothing_of_an_image_whose_holder_is_away(store):
    image = store.images.save(tree_of({"/bin/sh": program(183)}), ImageConfig())
    store.reader.on_read = mock.Mock()
    store.fs.have_index.side_effect = [HolderAwayError.of("it", {"h-1"}), None]
    assert [await store.reader.of(image), await store.reader.of(image)] == ["", "aarch64"]
    store.reader.on_read.assert_called_once_with(image, "aarch64")


@pytest.mark.parametrize(
    ("state", "flags", "found"),
    [("enabled", "POF", ("aarch64",)), ("enabled", "PO", ()), ("disabled", "F", ())],
)
def test_only_an_emulator_that_reaches_into_containers_counts(tmp_path, state, flags, found):
    (tmp_path / "qemu-aarch64").write_text(f"{state}\ninterpreter /F/qemu\nflags: {flags}\n")
    assert architectures.emulated(tmp_path) == found
