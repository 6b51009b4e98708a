"""The saved copy of a job's shared directory does not stop at a reading that writes overtook."""

from types import SimpleNamespace

from hostd.fs.cas import CAS
from hostd.fs.image import ImageStore
from hostd.fs.saving.reader import ChangeReader
from hostd.fs.versions.patching import view_of
from hostd.runtime.volumes.live.directory import LiveDirectory
from hostd.runtime.volumes.live.hosted_volume import HostedVolume
from hostd.store.files.live_volumes import LiveStatus


async def test_a_checkpoint_that_is_renamed_during_a_reading_is_saved_whole(tmp_path, monkeypatch):
    images = ImageStore(CAS(tmp_path / "cas"), tmp_path / "images")
    parts = SimpleNamespace(
        directory=lambda name: LiveDirectory(tmp_path / name),
        servers=tmp_path,
        run_dir=tmp_path,
        images=images,
        locate=None,
        fs=SimpleNamespace(blob_losses=lambda: 0),
    )
    volume = HostedVolume(parts, None, "vo-1.1")
    (unfinished := volume.directory.path / "final.tmp").mkdir(parents=True)
    (unfinished / "shard0").write_text("first")

    def read_while_ranks_write(*arguments, real=ChangeReader.read, **options):
        update = real(*arguments, **options)
        if unfinished.exists():
            (unfinished / "shard1").write_text("second")
            unfinished.rename(unfinished.with_name("final"))
        return update

    monkeypatch.setattr(ChangeReader, "read", read_while_ranks_write)
    row = SimpleNamespace(job_id="fc-1", users=["rank"], status=LiveStatus(), follows_gang=False)
    image, _ = await volume._read(row, is_last=False)
    saved = view_of(images, image).tree.root.children
    assert {name: set(node.children) for name, node in saved.items()} == {
        b"final": {b"shard0", b"shard1"}
    }
