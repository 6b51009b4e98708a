"""COPY, ADD and WORKDIR on trees: destinations, links of the image, owners, archives."""

import asyncio
import bz2
import gzip
import io
import lzma
import stat
import subprocess
import tarfile
import time
from pathlib import Path

import pytest

from hostd.build import placing
from hostd.build.archives.adding import add_in_pool
from hostd.build.archives.assembler import Assembler
from hostd.build.copying import CopyWork, Entry, Source
from hostd.build.permissions import applied, parse_permissions
from hostd.build.placing import is_archive, owner_ids, place_copies, place_directory
from hostd.build.steps import DirectoryWork
from hostd.errors import InvalidError
from hostd.fs import CAS, ImageStore, Tree, directory, place, small_file, symlink
from hostd.fs.index import IndexReader
from hostd.fs.tree import differences, merge_layer
from hostd.model import ImageConfig

PASSWD = b"root:x:0:0::/root:/bin/sh\nme:x:1000:50::/:/bin/sh\nbroken\nodd:x:y:z::/:\n"
GROUP = b"root:x:0:\nstaff:x:77:me\n"


@pytest.fixture
def images(tmp_path):
    cas = CAS(tmp_path / "cas")
    yield ImageStore(cas, tmp_path / "images")
    cas.close()


@pytest.fixture
def parent():
    root = directory()
    for path, node in {
        b"/usr/bin/sh": small_file(b"sh", 0o755),
        b"/bin": symlink(b"usr/bin"),
        b"/etc/passwd": small_file(PASSWD),
        b"/etc/group": small_file(GROUP),
        b"/srv": directory(0o700, uid=5),
        b"/out": symlink(b"../../../srv"),
    }.items():
        place(root, path, node)
    return Tree(root)


def text(name, data=b"data", **more):
    return Source(name=name, is_directory=False, entries=(Entry(path="", data=data, **more),))


def folder(name, **files):
    entries = [Entry(path=path.replace("__", "/"), data=data) for path, data in files.items()]
    return Source(name=name, is_directory=True, entries=tuple(entries))


def copy(*sources, to, into=False, **more):
    return CopyWork(sources=sources, destination=to, into_directory=into, **more)


@pytest.mark.parametrize(
    ("wanted", "mode", "expected"),
    [
        ("0750", 0o644, 0o750),
        ("u+x", 0o644, 0o744),
        ("+x,go-w", 0o666, 0o755),
        ("a=rX", 0o640, 0o444),
        ("a=rX", 0o740, 0o555),
        ("u=rwx,g+s,o=", 0o6644, 0o2740),
        ("go=u-w", 0o644, None),
        ("g+rw-x", 0o654, 0o664),
    ],
)
def test_chmod_is_that_of_the_command(tmp_path, wanted, mode, expected):
    if expected is None:
        with pytest.raises(InvalidError, match="expected an octal number"):
            parse_permissions(wanted)
        return
    file = tmp_path / "file"
    file.touch()
    file.chmod(mode)
    subprocess.run(["chmod", wanted, file], check=True)
    found = applied(parse_permissions(wanted), mode, is_directory=False)
    assert (found, stat.S_IMODE(file.stat().st_mode)) == (expected, expected)


def paths(tree, before):
    old = {path for path, _ in before.walk()}
    return {path for path, _ in tree.walk()} - old


@pytest.mark.parametrize(
    ("work", "expected"),
    [
        (copy(text("a"), to="/new"), {b"/new"}),
        (copy(text("a"), to="/new/name"), {b"/new", b"/new/name"}),
        (copy(text("a"), to="/new", into=True), {b"/new", b"/new/a"}),
        (copy(text("a"), to="/srv"), {b"/srv/a"}),
        (copy(text("a"), text("b"), to="/srv"), {b"/srv/a", b"/srv/b"}),
        (copy(text("a"), to="/bin/tool"), {b"/usr/bin/tool"}),
        (copy(text("a"), to="/bin", into=True), {b"/usr/bin/a"}),
        (copy(text("a"), to="/out/x"), {b"/srv/x"}),
        (copy(folder("d", x=b"1", s__y=b"2"), to="/n"), {b"/n", b"/n/x", b"/n/s", b"/n/s/y"}),
        (copy(folder("d", bin__z=b"1"), to="/"), {b"/usr/bin/z"}),
        (copy(folder("d"), to="/empty"), {b"/empty"}),
        (copy(to="/nothing"), set()),
    ],
)
def test_destinations(parent, images, work, expected):
    assert paths(place_copies(parent, work, images, {}), parent) == expected


@pytest.mark.parametrize(
    ("work", "message"),
    [
        (copy(text("a"), text("b"), to="/new"), "is not a directory"),
        (copy(text("srv"), to="/", into=True), "cannot copy a file over a directory"),
        (copy(folder("d", x=b"1"), to="/etc/passwd"), "not a directory"),
        (copy(text("a"), to="/etc/passwd/x"), "not a directory"),
        (copy(folder("d", passwd__x=b"1"), to="/etc"), "not a directory"),
        (copy(text("a"), to="/x", owner="nobody-here"), "user 'nobody-here' is not in"),
        (copy(text("a"), to="/x", owner="me:nogroup"), "group 'nogroup' is not in"),
    ],
)
def test_what_does_not_fit_is_refused(parent, images, work, message):
    with pytest.raises(InvalidError, match=message):
        place_copies(parent, work, images, {})


def test_modes_owners_and_times(parent, images):
    source = Source(
        name="d",
        is_directory=True,
        entries=(
            Entry(path="run", data=b"x" * 2000, mode=0o755),
            Entry(path="sub", kind="dir", mode=0o711),
            Entry(path="link", kind="symlink", target="run"),
        ),
    )
    tree = place_copies(parent, copy(source, to="/n", owner="me:staff"), images, {})
    facts = {}
    for name in (b"", b"/run", b"/sub", b"/link"):
        node = tree.lookup(b"/n" + name)
        facts[name] = (oct(node.mode), node.uid, node.gid)
    assert facts == {
        b"": (oct(stat.S_IFDIR | 0o755), 1000, 77),
        b"/run": (oct(stat.S_IFREG | 0o755), 1000, 77),
        b"/sub": (oct(stat.S_IFDIR | 0o711), 1000, 77),
        b"/link": (oct(stat.S_IFLNK | 0o777), 1000, 77),
    }
    forced = place_copies(parent, copy(source, to="/n", mode=0o600), images, {})
    assert forced.lookup(b"/n/run").mode == stat.S_IFREG | 0o600


def test_existing_directories_keep_their_attributes(parent, images):
    tree = place_copies(parent, copy(text("a"), to="/srv/", into=True), images, {})
    assert (stat.S_IMODE(tree.lookup(b"/srv").mode), tree.lookup(b"/srv").uid) == (0o700, 5)


def test_a_file_and_its_new_directory_get_the_time_of_the_source(parent, images):
    tree = place_copies(parent, copy(text("a", mtime_ns=1_234), to="/new/a"), images, {})
    assert [tree.lookup(path).mtime_ns for path in (b"/new", b"/new/a")] == [1_234, 1_234]


def test_a_file_without_a_time_is_new(parent, images):
    before_ns = time.time_ns()
    tree = place_copies(parent, copy(text("a"), to="/a"), images, {})
    assert before_ns <= tree.lookup(b"/a").mtime_ns <= time.time_ns()


def test_named_link_is_replaced_inside_a_directory(parent, images):
    tree = place_copies(parent, copy(folder("d", out=b"file"), to="/"), images, {})
    assert tree.lookup(b"/out").inline == b"file"


def test_parent_is_not_changed(parent, images):
    before = {path for path, _ in parent.walk()}
    place_copies(parent, copy(folder("d", etc__new=b"1"), to="/"), images, {})
    assert {path for path, _ in parent.walk()} == before


@pytest.mark.parametrize(
    ("owner", "ids"),
    [
        ("", (0, 0)),
        ("me", (1000, 50)),
        ("me:staff", (1000, 77)),
        ("1000", (1000, 1000)),
        ("4711", (4711, 4711)),
        ("4711:8", (4711, 8)),
        (":staff", (0, 77)),
    ],
)
def test_owners_are_looked_up_in_the_image(parent, images, owner, ids):
    assert owner_ids(parent, owner, images) == ids


def test_working_directory_is_made_for_its_owner(parent, images):
    tree = place_directory(parent, DirectoryWork(path="/a/b", owner="me"), images)
    node = tree.lookup(b"/a/b")
    assert (node.mode, node.uid, node.gid) == (stat.S_IFDIR | 0o755, 1000, 50)
    assert place_directory(parent, DirectoryWork(path="/out", owner="ghost"), images) is parent
    with pytest.raises(InvalidError, match="is there and is not a directory"):
        place_directory(parent, DirectoryWork(path="/etc/passwd"), images)


def tar_bytes():
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        archive.addfile(tarfile.TarInfo("x"), io.BytesIO())
    return data.getvalue()


@pytest.mark.parametrize("pack", [bytes, gzip.compress, bz2.compress, lzma.compress])
def test_add_unpacks_archives_and_copy_does_not(parent, images, pack):
    archive = pack(tar_bytes())
    assert is_archive(archive)
    added = place_copies(parent, copy(text("x.tar", archive), to="/new", unpack=True), images, {})
    assert paths(added, parent) == {b"/new", b"/new/x"}
    copied = place_copies(parent, copy(text("x.tar", archive), to="/x"), images, {})
    assert copied.lookup(b"/x").size == len(archive)


@pytest.mark.parametrize(
    "data", [b"", b"text", gzip.compress(b"text", mtime=0), b"\x1f\x8b\x08broken", b"BZh9"]
)
def test_other_files_are_no_archives(data):
    assert not is_archive(data)


def test_linked_copy_follows_no_link_of_the_image(images, parent):
    work = copy(text("tool"), to="/bin", into=True, is_linked=True)
    tree = place_copies(parent, work, images, {})
    assert list(tree.lookup(b"/bin").children) == [b"tool"]
    assert list(tree.lookup(b"/usr/bin").children) == [b"sh"]


def test_linked_copy_lies_over_what_is_there(images, parent):
    tree = parent
    for place_of_it in ("/usr/bin", "/srv"):
        work = copy(folder("d", tool=b"1"), to=place_of_it, owner="me", is_linked=True)
        tree = place_copies(tree, work, images, {})
    assert sorted(tree.lookup(b"/usr/bin").children) == [b"sh", b"tool"]
    assert tree.lookup(b"/srv/tool").uid == 1000
    assert (stat.S_IMODE(tree.lookup(b"/srv").mode), tree.lookup(b"/srv").uid) == (0o700, 5)


def test_several_directories_are_merged_at_a_new_destination(parent, images):
    work = copy(folder("one", a=b"1"), folder("two", b=b"2"), text("c"), to="/new")
    tree = place_copies(parent, work, images, {})
    assert set(tree.lookup(b"/new").children) == {b"a", b"b", b"c"}


def tar_with_links():
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        for name, content in (("bin/tool", b"t" * 5_000), ("new/deep/.wh.note", b"note")):
            member = tarfile.TarInfo(name)
            member.size, member.uid = len(content), 9
            archive.addfile(member, io.BytesIO(content))
        twin = tarfile.TarInfo("srv/twin")
        twin.type, twin.linkname = tarfile.LNKTYPE, "bin/tool"
        archive.addfile(twin)
    return data.getvalue()


@pytest.mark.parametrize("flags", [{}, {"owner": "me:staff", "mode": "g+w"}, {"is_linked": True}])
def test_the_pool_adds_archives_as_the_daemon_does(parent, images, flags):
    parent = merge_layer(Tree(), parent)
    sources = text("a.tar", tar_with_links()), text("x", mtime_ns=5), text("b.tar", tar_bytes())
    work = copy(*sources, text("plain", mtime_ns=5), to="/", unpack=True, **flags)
    image = images.save(parent, ImageConfig())

    async def in_pool():
        async with Assembler(images.cas, "me") as assembler:
            index = await add_in_pool(assembler, image, work, images, {})
            return IndexReader(Path(index.path)).to_tree()

    assert differences(asyncio.run(in_pool()), place_copies(parent, work, images, {})) == []


@pytest.mark.parametrize(("limit", "amount"), [("NAMES", 10), ("BYTES", 70)])
def test_the_archives_of_a_step_share_the_daemons_budget(
    parent, images, monkeypatch, limit, amount
):
    monkeypatch.setattr(placing, f"UNPACKED_{limit}_MAX", amount)
    archive = text("a.tar", tar_with_links())
    place_copies(parent, copy(archive, to="/", unpack=True), images, {})
    with pytest.raises(placing.LargeArchiveError):
        place_copies(parent, copy(archive, archive, to="/", unpack=True), images, {})
