"""Whatever is wrong with an archive, reading it ends, with a tree or with InvalidError."""

import subprocess
from contextlib import closing, suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hostd.build.tar import BLOCK
from hostd.build.unpacking import unpack
from hostd.errors import InvalidError
from hostd.fs import CAS

FORMS = ["--format=gnu", *(f"--format=pax --sparse-version={v}" for v in ("0.0", "0.1", "1.0"))]
HEADERS_BYTES = 4 * BLOCK
CHANGES = st.lists(
    st.tuples(st.integers(0, HEADERS_BYTES - 1), st.sampled_from(b"019\n ,=./-xLS\0\x80\xff")),
    min_size=1,
    max_size=4,
)


@pytest.fixture(scope="module")
def cas(tmp_path_factory):
    with closing(CAS(tmp_path_factory.mktemp("store") / "cas")) as opened:
        yield opened


@pytest.fixture(scope="module", params=FORMS)
def archive(request, tmp_path_factory):
    """By GNU tar: a file in twelve parts, and a link."""
    folder = tmp_path_factory.mktemp("files")
    with (folder / "holes").open("wb") as file:
        for part in range(12):
            file.seek(part * 9_000)
            file.write(b"data")
    (folder / "link").symlink_to("t" * 120)
    command = ["tar", "--sparse", *request.param.split(), "-c", "holes", "link"]
    return subprocess.run(command, cwd=folder, capture_output=True, check=True).stdout


@settings(max_examples=300)
@given(changes=CHANGES)
def test_damaged_headers_are_read_or_refused(cas, archive, changes):
    data = bytearray(archive)
    for at, byte in changes:
        data[at] = byte
    for at in range(0, HEADERS_BYTES, BLOCK):
        if archive[at + 257 : at + 262] == b"ustar":  # An attacker's checksums are right.
            data[at + 148 : at + 156] = b" " * 8
            data[at + 148 : at + 156] = b"%06o\0 " % sum(data[at : at + BLOCK])
    with suppress(InvalidError):
        tree = unpack([bytes(data)], cas).tree
        for _, node in tree.walk():
            assert node.digest is None or cas.size(node.digest) == node.size
