"""Overlays that stay mounted while they are saved, and while others' changes are put into them."""

import asyncio
import contextlib
import fcntl
import os
import random
import subprocess
import sys

import pytest

from hostd.fs import CAS, Tree, ingest_directory, merge_layer
from hostd.fs.following.delivery import Outcome
from hostd.fs.following.rewriting import LockedFiles
from hostd.fs.saving.layer_saver import PATCHED_ENTRIES_MIN, LayerSaver
from hostd.fs.saving.overlay import STUBS
from hostd.fs.saving.reader import WATCH_FROM
from hostd.fs.saving.restoring import content_of
from hostd.fs.saving.walk import Scope
from hostd.fs.versions.patching import change_of, save_patched, save_plain, view_of, whole_tree
from hostd.model import ImageConfig
from hostd.runtime.volumes.committed import Committed
from hostd.runtime.volumes.follower import Follower
from hostd.runtime.volumes.volume_overlay import VolumeOverlay
from tests.support.layers import change_at_random, contents

pytestmark = pytest.mark.root
SEEDS = [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, 8))]


class Volume:
    """The versions of a volume without a state, and all files that were lost in conflicts."""

    def __init__(self, host, fs, image):
        self.host, self.fs, self.image, self.losses = host, fs, image, []

    def change(self, merge):
        images = self.host.images
        view = view_of(images, self.image)
        if (change := change_of(view, merge(view.tree))).patch is not None:
            self.image = save_patched(images, self.image, change, "") or save_plain(
                images, self.image, change, ImageConfig(), sync=False, volume=""
            )
        self.losses += merge.losses(is_decided=True)

    def tree(self):
        return view_of(self.host.images, self.image).tree


class Mount:
    def __init__(self, volume, root):
        self.volume, self.root, self.path = volume, root, root.path
        self.begin(Committed(root.upper, 0))

    def begin(self, committed):
        images = self.volume.host.images
        self.overlay = VolumeOverlay(images, self.root, self.root.images[0], committed)
        self.follower = Follower(self.overlay, images, self.volume.fs)

    def restart(self):
        self.follower.delivery.close()
        self.begin(Committed.read(self.root.upper))

    def commit(self, *, decides=True):
        reading, undecided = self.overlay.read(), ()
        if own := reading and reading.own:
            self.volume.change(merge := reading.merge())
            self.follower.note_commit(own)
            undecided = () if decides else merge.collisions
        self.overlay.confirm(reading, -1, undecided)
        return own

    def draft(self):
        self.commit(decides=False)

    def write(self, name, data, mode="wb"):
        with (self.path / name).open(mode) as file:
            file.write(data)
        self.commit()

    async def follow(self):
        steps = await self.follower.plan(self.volume.image)
        return await self.follower.apply(steps, self.volume.image, lambda: True)


@contextlib.asynccontextmanager
async def two_mounts(host, source, way="erofs"):
    async with host.running(way) as fs, contextlib.AsyncExitStack() as stack:
        volume, mounts = Volume(host, fs, host.save(source)), []
        for name in ("one", "other"):
            mounts.append(
                mount := Mount(volume, await fs.mount_rootfs(name, [volume.image], follows=True))
            )
            stack.callback(lambda mount=mount: mount.follower.delivery.close())
        yield volume, *mounts


async def on_disk(host, path):
    scratch = CAS(host.data_dir / "scratch-store")
    return contents(await asyncio.to_thread(ingest_directory, path, scratch, sync=False))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("way", ["erofs", "tmpfs", "fuse", "fuse+whiteouts"])
async def test_two_writers_end_with_the_same_files_as_the_volume(host, source, way, seed):
    dice = random.Random(f"{way} {seed}")
    for _ in range(4):
        change_at_random(source, dice, hard_links=False)
    async with two_mounts(host, source, way) as (volume, *mounts):
        for number in range(WATCH_FROM * (seed % 2)):
            (mounts[0].path / "dir" / str(number)).touch()
        for _ in range(12):
            for mount in dice.choices(mounts, k=4):
                await asyncio.to_thread(change_at_random, mount.path, dice, hard_links=not seed % 2)
                dice.choice([mount.commit, mount.draft, mount.restart, mount.overlay.read])()
                await dice.choice(mounts).follow()
            for mount in mounts:
                mount.commit()
            for mount in mounts:
                assert await mount.follow() == Outcome()
                assert await on_disk(host, mount.path) == contents(volume.tree())
                assert mount.follower.delivery.clear(is_last=True) == []
            before = contents(volume.tree())
            for mount in mounts:
                mount.commit()
            assert contents(volume.tree()) == before


@pytest.mark.parametrize("change", ["echo mine > d/f", "rm d/f", "rm -r d", "rm -r d; echo x > d"])
async def test_an_undecided_change_stays_through_deliveries_and_restarts(host, source, change):
    async with two_mounts(host, source) as (volume, one, other):
        (other.path / "d").mkdir()
        other.write("d/f", b"old")
        await one.follow()
        other.write("d/f", b"theirs")
        await asyncio.to_thread(subprocess.run, change, shell=True, cwd=one.path, check=True)
        mine = await on_disk(host, one.path)
        for _ in range(2):
            one.draft()
            one.restart()
            await one.follow()
            assert await on_disk(host, one.path) == mine
        volume.losses.clear()
        one.commit()
        assert len(volume.losses) == 1
        assert one.commit() is None
        await one.follow()
        assert (one.path / "d/f").read_bytes() == b"theirs"


async def test_an_undecided_change_is_committed_once_the_other_file_has_gone(host, source):
    async with two_mounts(host, source) as (volume, one, other):
        other.write("f", b"theirs")
        (one.path / "f").write_bytes(b"mine")
        one.draft()
        (other.path / "f").rename(other.path / "g")
        other.commit()
        one.draft()
        assert volume.tree().lookup(b"/f").inline == b"mine"
        assert one.commit() is None


async def test_a_commit_that_a_killed_daemon_has_not_noted_does_not_collide(host, source):
    async with two_mounts(host, source) as (volume, one, _):
        (one.path / "f").write_bytes(b"first")
        volume.change(one.overlay.read().merge())
        one.restart()
        one.write("f", b"second")
        assert (volume.tree().lookup(b"/f").inline, volume.losses) == (b"second", [])


async def test_a_large_file_appears_without_being_copied_and_is_not_committed_back(host, source):
    async with two_mounts(host, source) as (_, one, other):
        other.write("big", data := os.urandom(20 << 20))
        await one.follow()
        assert (one.path / "big").read_bytes() == data
        assert (one.root.upper / "big").stat().st_blocks * 512 <= 4096
        assert one.commit() is None


async def test_a_reader_of_a_growing_log_gets_its_new_lines(host, source, mode):
    async with two_mounts(host, source, mode) as (_, one, other):
        other.write("log", b"")
        await one.follow()
        with (one.path / "log").open("rb", buffering=0) as log:
            for size in (10, 5_000, 10, 2_000, 90_000):
                other.write("log", lines := os.urandom(size), "ab")
                await one.follow()
                assert log.read() == lines
                assert one.commit() is None


async def test_a_lock_holds_while_another_writer_touches_its_file(host, source):
    async with two_mounts(host, source) as (_, one, other):
        one.write("lock", b"")
        with (one.path / "lock").open() as first:
            fcntl.flock(first, fcntl.LOCK_EX)
            other.write("lock", b"")
            await one.follow()
            with (one.path / "lock").open() as second, pytest.raises(BlockingIOError):
                fcntl.flock(second, fcntl.LOCK_EX | fcntl.LOCK_NB)


async def test_a_file_that_is_open_for_writing_waits_and_holds_up_no_other(host, source):
    async with two_mounts(host, source) as (_, one, other):
        with (one.path / "big").open("ab"):
            for name in ("big", "new"):
                other.write(name, b"theirs")
            assert (await one.follow()).obstacles == {b"/big": "it is open for writing"}
            assert (one.path / "new").read_bytes() == b"theirs"
        await one.follow()
        assert (one.path / "big").read_bytes() == b"theirs"


async def test_a_log_that_is_open_for_appending_gets_the_lines_of_others(host, source):
    async with two_mounts(host, source) as (_, one, other):
        with (one.path / "log").open("ab", buffering=0) as log:
            for _ in range(3):
                log.write(b"mine\n")
                one.commit()
                await other.follow()
                other.write("log", b"theirs\n", "ab")
                assert (await one.follow()).obstacles == {}
        assert (one.path / "log").read_bytes() == b"mine\ntheirs\n" * 3


async def test_opening_a_delivered_file_for_writing_does_not_bring_it_back(host, source):
    async with two_mounts(host, source) as (volume, one, other):
        other.write("study.db", os.urandom(50_000))
        await one.follow()
        other.write("study.db", b"newer")
        one.write("study.db", b"", "ab")
        assert volume.tree().lookup(b"/study.db").inline == b"newer"


async def test_a_write_to_a_file_that_has_just_been_replaced_is_given_back(host, source):
    async with two_mounts(host, source) as (_, one, other):
        with (one.path / "dir/small").open() as looked_up:
            other.write("dir/small", b"new")
            await one.follow()
            os.write(late := os.open(f"/proc/self/fd/{looked_up.fileno()}", os.O_WRONLY), b"INL")
            os.close(late)
        one.restart()
        ((_, kept),) = one.follower.delivery.clear(is_last=True)
        assert (one.path / kept.decode().lstrip("/")).read_bytes() == b"INLine"


async def test_what_a_killed_daemon_has_delivered_is_not_committed_as_a_change(host, source):
    async with two_mounts(host, source) as (volume, one, other):
        (other.path / "big").unlink()
        (other.path / "new").mkdir()
        other.write("new/file", b"first")
        one.follower.delivery.apply(await one.follower.plan(volume.image), lambda _: 0, Outcome())
        one.restart()
        assert one.commit() is None


async def test_a_link_in_place_of_a_directory_leads_no_file_out_of_the_volume(
    host, source, tmp_path
):
    async with two_mounts(host, source) as (_, one, other):
        (one.path / "dir").rename(one.path / "moved")
        (one.path / "dir").symlink_to(tmp_path)
        other.write("dir/new", b"theirs")
        await one.follow()
        assert not (tmp_path / "new").exists()


APPENDER = """
import random, sys, time
for number in range(400):
    with open(sys.argv[1], "a") as file:
        file.write(f"line-{number}\\n")
    time.sleep(random.random() / 100)
"""


async def test_no_line_is_lost_that_is_appended_while_its_file_is_being_replaced(host, source):
    async with two_mounts(host, source) as (volume, one, other):
        command = sys.executable, "-c", APPENDER, one.path / "table"
        writer = await asyncio.create_subprocess_exec(*command, stdin=subprocess.DEVNULL)
        while writer.returncode is None:
            one.commit()
            other.write("table", os.urandom(4).hex().encode() + b"\n")
            await one.follow()
        one.follower.delivery.clear(is_last=True)
        one.commit()
        nodes = [*(e.node for e in volume.losses), *(n for _, n in volume.tree().walk())]
        lines = {line for node in nodes for line in b"".join(content_of(host.cas, node)).split()}
        assert {b"line-%d" % number for number in range(400)} - lines == set()


@pytest.mark.parametrize("seed", SEEDS)
async def test_the_saved_layer_of_a_root_makes_the_same_root_again(host, source, seed):
    dice, images, earlier = random.Random(seed), host.images, []
    for _ in range(4):
        change_at_random(source, dice, hard_links=False)
    async with host.running("erofs") as fs:
        base = host.save(source)
        for run in range(3):
            root = await fs.mount_rootfs(f"run-{run}", [*earlier, base])
            first = next(iter(earlier), None)
            saver = LayerSaver(images, root, Scope(), ImageConfig(), layers=[base], earlier=first)
            for number in range(PATCHED_ENTRIES_MIN):
                (root.path / "dir" / str(number)).touch()
            layer = None
            for left in reversed(range(8)):
                change_at_random(root.path, dice)
                expected = await on_disk(host, root.path)
                layer = saver.save(is_last=not left) or layer
                saved = merge_layer(images.tree(base), whole_tree(images, layer, sync=False))
                assert contents(saved) == expected
            earlier = [await fs.plain_image(layer)]


async def test_a_file_of_an_image_that_is_named_like_a_stub_stands_for_no_blob(host, source):
    private = host.cas.put_bytes(os.urandom(5_000))
    (source / STUBS).mkdir()
    (source / (name := f"{STUBS}/{private[7:]}.1")).write_bytes(bytes(5_000))
    async with host.running("erofs") as fs:
        layers = [host.images.save(Tree(), ImageConfig()), host.save(source)]
        root = await fs.mount_rootfs("job", layers)
        (root.path / name).chmod(0o600)
        layer = LayerSaver(host.images, root, Scope(), ImageConfig()).save(is_last=True)
        assert host.cas.read(host.blob_of(layer, name.encode())) == bytes(5_000)


@pytest.mark.parametrize("way", ["erofs", "fuse"])
@pytest.mark.parametrize("is_broken_off", [False, True])
async def test_a_locked_file_is_rewritten_in_place(host, source, way, is_broken_off, monkeypatch):
    old, new = os.urandom(50_000), os.urandom(30_000)
    (source / "db").write_bytes(old)

    def break_off(_cas, path, *_):
        with open(path, "r+b") as file:
            file.write(new[:100])
        raise SystemExit

    async with two_mounts(host, source, way) as (volume, one, other):
        one.write("db", new)
        steps, delivery = await other.follower.plan(volume.image), other.follower.delivery
        with await asyncio.to_thread(open, other.path / "db", "r+b", 0) as kept:
            outcome = Outcome()
            assert not delivery.apply(steps, lambda _: 0, outcome, LockedFiles(held={b"/db"}))
            assert outcome.spared == {b"/db"}
            with monkeypatch.context() as patch, contextlib.suppress(SystemExit):
                if is_broken_off:
                    patch.setattr("hostd.fs.following.delivery.rewrite", break_off)
                delivery.apply(steps, lambda _: 0, Outcome(), LockedFiles(in_place={b"/db"}))
            other.restart()
            assert kept.read() == new
        assert not other.commit()


async def test_files_of_others_come_into_a_directory_that_was_made_here_too(host, source):
    async with two_mounts(host, source) as (volume, one, other):
        for mount in (one, other):
            (mount.path / "runs").mkdir()
        (other.path / "runs/own").touch()
        one.write("runs/theirs", b"1")
        assert await other.follow() == Outcome()
        other.commit()
        assert sorted(os.listdir(other.path / "runs")) == ["own", "theirs"]
        assert await on_disk(host, other.path) == contents(volume.tree())
