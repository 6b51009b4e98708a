"""Archives, friendly and hostile, as trees: nothing reaches beyond the tree."""

import bz2
import gzip
import io
import lzma
import os
import stat
import subprocess
import tarfile

import pytest
import zstandard

from hostd.build import compression
from hostd.build.packing import pack
from hostd.build.tar import END, Member, Reader, header, padded
from hostd.build.unpacking import unpack
from hostd.errors import InvalidError
from hostd.fs import CAS, ImageStore, Tree, merge_layer
from hostd.model import ImageConfig

PACKERS = {
    "plain": bytes,
    "gzip": gzip.compress,
    "zstd": zstandard.ZstdCompressor(write_checksum=True).compress,
    "bzip2": bz2.compress,
    "xz": lzma.compress,
}


@pytest.fixture
def cas(tmp_path):
    opened = CAS(tmp_path / "cas")
    yield opened
    opened.close()


def entry(name, data=b"", **more):
    info = tarfile.TarInfo(name)
    info.size = len(data)
    for key, value in more.items():
        setattr(info, key, value)
    return info, data


def archive(*entries, form=tarfile.PAX_FORMAT):
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w", format=form) as tar:
        for info, data in entries:
            tar.addfile(info, io.BytesIO(data))
    return file.getvalue()


def raw(name, kind=b"0"[0], data=b"", **more):
    """An entry as tarfile would not write it."""
    return header(Member(name=name, kind=kind, size=len(data), **more)) + padded(data)


def holed(data, **records):
    return archive(entry("x", data, pax_headers={f"GNU.sparse.{k}": v for k, v in records.items()}))


def pieces(data, size=70_000):
    return (data[at : at + size] for at in range(0, len(data), size))


def names(tree):
    return [path for path, _ in tree.walk()][1:]


@pytest.mark.parametrize("packer", PACKERS)
@pytest.mark.parametrize("form", [tarfile.PAX_FORMAT, tarfile.GNU_FORMAT])
def test_archives_of_all_kinds_are_read(cas, packer, form):
    long_name = "/".join(["directory" * 10] * 3)
    data = archive(
        entry("./"),
        entry("usr", type=tarfile.DIRTYPE, mode=0o711, uid=5, gid=6, mtime=1_700_000_000),
        entry("usr/big", b"x" * 1_500_000, mode=0o4755),
        entry("usr/middle", b"y" * 5_000),
        entry("usr/small", b"z", uid=3_000_000),
        entry("usr/link", type=tarfile.SYMTYPE, linkname="../" + "t" * 150),
        entry("usr/hard", type=tarfile.LNKTYPE, linkname="./usr/big"),
        entry(long_name, b"deep"),
        entry("pipe", type=tarfile.FIFOTYPE),
        form=form,
    )
    found = unpack(pieces(PACKERS[packer](data)), cas)
    tree = found.tree
    assert found.size_bytes == 1_505_005
    usr, big = tree.lookup(b"/usr"), tree.lookup(b"/usr/big")
    assert (oct(usr.mode), usr.uid, usr.gid) == (oct(stat.S_IFDIR | 0o711), 5, 6)
    assert usr.mtime_ns == 1_700_000_000 * 10**9
    assert cas.read(big.digest) == b"x" * 1_500_000
    assert big.mode == stat.S_IFREG | 0o4755
    assert tree.lookup(b"/usr/hard") is big
    assert tree.lookup(b"/usr/small").uid == 3_000_000
    assert tree.lookup(b"/usr/link").target == b"../" + b"t" * 150
    assert tree.lookup(b"/" + long_name.encode()).inline == b"deep"
    assert stat.S_ISFIFO(tree.lookup(b"/pipe").mode)


@pytest.mark.parametrize(
    "form", ["--format=gnu", *(f"--format=pax --sparse-version={v}" for v in ("0.0", "0.1", "1.0"))]
)
def test_sparse_files_of_gnu_tar_are_whole_again(cas, tmp_path, form):
    places = {
        "many parts " * 12: (3_000_001, range(20_000, 2_900_000, 40_000)),
        "data at both ends": (100_000, (0, 99_000)),
        "nothing": (70_000, ()),
        "plain": (1_000, (0,)),
    }
    for name, (size, offsets) in places.items():
        with (tmp_path / name).open("wb") as file:
            file.truncate(size)
            for offset in offsets:
                file.seek(offset)
                file.write(os.urandom(1_000))
    command = ["tar", "--sparse", *form.split(), "-c", *places]
    data = subprocess.run(command, cwd=tmp_path, capture_output=True, check=True).stdout
    assert len(data) < 1_000_000, "the holes are not in the archive"

    tree = unpack(pieces(data), cas).tree
    found = {
        os.fsdecode(name): node.inline or cas.read(node.digest)
        for name, node in tree.root.children.items()
    }
    assert found == {name: (tmp_path / name).read_bytes() for name in places}
    unread = [(member.name.decode(), member.size) for member in Reader(compression.Pieces([data]))]
    assert unread == [(name, size) for name, (size, _) in places.items()]


def test_written_archives_are_read_by_others():
    members = [
        Member(name=b"short", size=3, mtime_ns=5 * 10**9 + 7, xattrs={b"user.a": b"=\n"}),
        Member(name=b"n" * 300 + b"\xff", kind=b"2"[0], target=b"t" * 200, uid=10**8),
    ]
    data = header(members[0]) + padded(b"abc") + header(members[1]) + END
    with tarfile.open(fileobj=io.BytesIO(data), encoding="utf-8", errors="surrogateescape") as tar:
        first, second = tar.getmembers()
        assert tar.extractfile(first).read() == b"abc"
    assert first.mtime == pytest.approx(5.000000007)
    assert first.pax_headers["SCHILY.xattr.user.a"] == "=\n"
    assert second.name.encode("utf-8", "surrogateescape") == b"n" * 300 + b"\xff"
    assert (second.linkname, second.uid) == ("t" * 200, 10**8)
    assert list(Reader(compression.Pieces([data]))) == members


def test_layers_hide_what_lies_below(cas):
    below = unpack([archive(entry("d/old"), entry("d/keep"), entry("e/old"), entry("f"))], cas)
    layer = unpack(
        [
            archive(
                entry("d/.wh.old"),
                entry("e/.wh..wh..opq"),
                entry("e/new"),
                entry(".wh.f"),
                entry(".wh..wh.plnk", type=tarfile.DIRTYPE),
            )
        ],
        cas,
        is_layer=True,
    )
    merged = merge_layer(merge_layer(Tree(), below.tree), layer.tree)
    assert names(merged) == [b"/d", b"/d/keep", b"/e", b"/e/new"]


def test_absolute_names_count_from_the_root(cas):
    tree = unpack([raw(b"/etc//./passwd", data=b"mine") + END], cas).tree
    assert names(tree) == [b"/etc", b"/etc/passwd"]


def test_links_of_an_archive_lead_nowhere_else(cas):
    data = raw(b"out", b"2"[0], target=b"/../../etc") + raw(b"out/passwd", data=b"mine") + END
    tree = unpack([data], cas).tree
    assert tree.lookup(b"/etc/passwd").inline == b"mine"
    assert stat.S_ISLNK(tree.lookup(b"/out").mode)


def test_names_that_are_no_text_are_kept(cas):
    name = b"caf\xe9\xff"
    assert names(unpack([raw(name) + END], cas).tree) == [b"/" + name]


def test_device_nodes_are_left_out(cas):
    data = raw(b"null", b"3"[0], major=1, minor=3) + raw(b"white", b"3"[0]) + raw(b"sda", b"4"[0])
    found = unpack([data + raw(b"x") + END], cas)
    assert names(found.tree) == [b"/x"]
    assert found.devices == 3


def test_attributes_of_overlayfs_are_left_out(cas):
    xattrs = {b"trusted.overlay.redirect": b"/etc", b"user.ok": b"1", b"odd": b"2"}
    tree = unpack([raw(b"x", xattrs=xattrs) + END], cas).tree
    assert tree.lookup(b"/x").xattrs == {b"user.ok": b"1"}


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (raw(b"../../etc/passwd"), "a path with .. in it"),
        (raw(b"a/../../b"), "a path with .. in it"),
        (raw(b"x", b"1"[0], target=b"/etc/shadow"), "which is no file that came before"),
        (raw(b"x", b"1"[0], target=b"../x"), "a path with .. in it"),
        (raw(b"loop", b"2"[0], target=b"loop") + raw(b"loop/x"), "symbolic links"),
        (raw(b"file") + raw(b"file/x"), "which is a file"),
        (raw(b"n" * 256), "no path of an image"),
        (raw(b"/".join([b"d"] * 300)), "nest deeper than 256"),
        (raw(b"l", b"2"[0], target=b"d/" * 200) + raw(b"l/" + b"e/" * 99 + b"x"), "nest deeper"),
        (raw(b"x", b"2"[0]), "a link without a target"),
        (raw(b"x", uid=2**32 - 1), "has owner"),
        (b"not an archive" * 100, "no tar archive"),
        (raw(b"x") + b"junk" * 128, "wrong checksum"),
        (raw(b"x", data=b"y" * 2000)[:-600], "cut off"),
        (archive(entry("x", pax_headers={"size": "-512"})), "too short"),
        (raw(b"a/b") + raw(b"a/.."), "a path with .. in it"),
        (raw(b"a/b") + raw(b"a/" + b"n" * 256), "no path of an image"),
        (header(Member(name=b"x", kind=b"x"[0], size=1 << 30)), "a header of"),
        (header(Member(name=b"x", kind=b"x"[0], size=9)) + padded(b"9 path=ab"), "pax header"),
        (raw(b"x", b"x"[0], b"9 path=a\n9_path=b\n"), "pax header"),
        (header(Member(name=b"x", kind=b"L"[0], size=-2_000)), "a header of"),
        (raw(b"x", b"g"[0], b"".join(b"10 k%04d=\n" % n for n in range(1_001))), "pax records"),
        (header(Member(name=b"x", kind=b"S"[0], size=1)), "sparse file"),
        (holed(b"ab", size="9", map="4,1,0,1"), "sparse file"),
        (holed(b"ab", size="9", map="8,2"), "sparse file"),
        (holed(b"ab", size="9", map="0,1"), "sparse file"),
        (holed(b"ab", size="9", map="0,2,5"), "sparse file"),
        (holed(b"ab", size="9", map="-1,2"), "sparse file"),
        (holed(b"ab", major="2"), "sparse file"),
        (holed(padded(b"2\n0\n0\n"), major="1", realsize="9"), "sparse file"),
        (holed(b"9" * 1024, major="1", realsize="9"), "sparse file"),
        (holed(b"ab", size=str(1 << 50), map="0,2"), "MiB of holes"),
    ],
)
def test_archives_that_cannot_be_meant_are_refused(cas, data, message):
    with pytest.raises(InvalidError, match=message):
        unpack([data], cas)


@pytest.mark.parametrize("packer", [name for name in PACKERS if name != "plain"])
def test_compressed_data_that_is_cut_off_or_damaged_is_refused(cas, packer):
    packed = PACKERS[packer](archive(entry("a", bytes(range(256)) * 1000)))
    with pytest.raises(InvalidError, match="cut off"):
        unpack(pieces(packed[: len(packed) // 2]), cas)
    broken = packed[: len(packed) // 3] + b"\xff" * 64 + packed[len(packed) // 3 + 64 :]
    with pytest.raises(InvalidError, match="damaged|cut off|checksum"):
        unpack(pieces(broken), cas)


@pytest.mark.parametrize("packer", [name for name in PACKERS if name != "plain"])
def test_thousandfold_expansion_is_refused(cas, packer, monkeypatch):
    monkeypatch.setattr(compression, "BOMB_BYTES_MIN", 1 << 20)
    packed = PACKERS[packer](archive(entry("zeros", bytes(8 << 20))))
    with pytest.raises(InvalidError, match="more than 250-fold"):
        unpack(pieces(packed, 1000), cas)


def test_what_an_index_cannot_hold_is_cut_to_fit_or_refused(cas, tmp_path):
    def saved(data):
        images = ImageStore(cas, tmp_path / "images")
        return images.tree(
            images.save(merge_layer(Tree(), unpack([data], cas).tree), ImageConfig())
        )

    assert saved(raw(b"x", mtime_ns=10**40)).lookup(b"/x").mtime_ns == 2**63 - 1
    with pytest.raises(InvalidError, match="do not fit an index"):
        saved(raw(b"x", xattrs={b"user.%d" % n: bytes(60_000) for n in range(5)}))


def test_last_padding_may_lack(cas):
    assert names(unpack([raw(b"x", data=b"y" * 2000)[:-48]], cas).tree) == [b"/x"]


def test_several_compressed_parts_are_one_stream(cas):
    data = archive(entry("a", b"1" * 3000), entry("b"))
    packed = gzip.compress(data[:700]) + gzip.compress(data[700:]) + bytes(100)
    assert names(unpack([packed], cas).tree) == [b"/a", b"/b"]


def test_a_layer_is_not_packed_with_a_file_that_would_delete_another(cas):
    tree = unpack([archive(entry("a/big"), entry("a/.wh.big"))], cas).tree
    assert names(unpack(pack(tree, cas), cas).tree) == [b"/a", b"/a/.wh.big", b"/a/big"]
    with pytest.raises(InvalidError, match=r"cannot hold /a/\.wh\.big"):
        list(pack(tree, cas, is_layer=True))
