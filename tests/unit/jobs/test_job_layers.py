"""A layer that reuses the files of a user's last submission equals one that is made from nothing."""

import random
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from hostd.control.objects.values import Uploads
from hostd.control.work import job_layer
from hostd.control.work.job_layer import JobLayers
from hostd.errors import NotFoundError
from hostd.fs import CAS, ImageStore, Tree
from hostd.model import ImageConfig, SourceFile
from hostd.model.jobs import NewJob

pytestmark = pytest.mark.anyio


@pytest.fixture
def images(tmp_path, monkeypatch):
    monkeypatch.setattr("os.fdatasync", lambda _: None)
    monkeypatch.setattr("os.fsync", lambda _: None)
    return ImageStore(CAS(tmp_path / "cas"), tmp_path / "images")


def layers_of(images):
    """Files are named by their blobs, so the state has no uploads to look up."""
    fs = SimpleNamespace(prepare_image=AsyncMock(), whole_blobs=frozenset)
    store = SimpleNamespace(images=SimpleNamespace(uploads=AsyncMock(return_value={})))
    uploads = Uploads(store, None, SimpleNamespace(peers=None), images.cas, fs, None, None)
    return JobLayers(images.cas, images, fs, uploads)


def job_with(files, times_ns=None, directory="/job"):
    given = {"name": "j", "image_id": "", "command": ["true"], "directory": directory}
    return NewJob(**given, source=list(files), times_ns=times_ns or {})


async def test_any_series_of_changes_gives_the_layers_of_a_first_submission(images):
    dice, reusing = random.Random(1), layers_of(images)
    bases = [images.save(Tree(), ImageConfig(user=user)) for user in ("", "7:8")]
    blobs = [images.cas.put_bytes(bytes([n]) * size) for n in range(3) for size in (10, 2_000)]
    paths = [f"/job/{folder}/{name}" for folder in ("a", "a/b", "c") for name in range(4)]
    files, times_ns, base, directory, seen = {}, {}, bases[0], "/job", set()
    for _ in range(150):
        path, change = dice.choice(paths), dice.randrange(12)
        if change < 5:
            mode = dice.choice((0o644, 0o755))
            files[path] = SourceFile(path=path, digest=dice.choice(blobs), mode=mode)
        elif change == 5:
            files[path] = SourceFile(path=path, kind="symlink", target=dice.choice(paths))
        elif change == 6:
            files.pop(path, None)
        elif change < 9:
            times_ns[path] = dice.randrange(10**18)
        elif change < 11:
            base = dice.choice(bases)
        else:
            directory = dice.choice(("/job", "/job/a"))
        job = job_with(files.values(), times_ns, directory)
        layers = await reusing.job_layers(base, job, "ada")
        assert layers == await layers_of(images).job_layers(base, job, "ada")
        seen.add(layers)
    assert len(seen) > 80


async def test_only_changed_files_are_read_and_a_blob_that_has_gone_is_missed(images, monkeypatch):
    layers, base = layers_of(images), images.save(Tree(), ImageConfig())
    old, new = (
        SourceFile(path=f"/job/{n}", digest=images.cas.put_bytes(bytes([n]) * 2_000))
        for n in (1, 2)
    )
    await layers.job_layers(base, job_with([old]), "ada")
    asked, size = [], images.cas.size
    monkeypatch.setattr(images.cas, "size", lambda blob: asked.append(blob) or size(blob))
    await layers.job_layers(base, job_with([old, new]), "ada")
    assert (old.digest in asked, new.digest in asked) == (False, True)
    images.cas.delete(old.digest)
    with pytest.raises(NotFoundError, match=r"/job/1 .* was not uploaded"):
        await layers.job_layers(base, job_with([old, new]), "ada")


async def test_the_files_of_the_user_who_submitted_longest_ago_are_forgotten(images, monkeypatch):
    monkeypatch.setattr(job_layer, "REMEMBERED_FILES_MAX", 2)
    layers, base = layers_of(images), images.save(Tree(), ImageConfig())
    job = job_with([SourceFile(path="/job/a", digest=images.cas.put_bytes(b"a"))])
    for owner in ("ada", "bob", "ada", "cy"):
        await layers.job_layers(base, job, owner)
    assert list(layers._latest) == ["ada", "cy"]
