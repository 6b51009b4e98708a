"""A layer that takes unchanged files from an earlier job equals one that is made from nothing."""

import random
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from hostd.control.jobs.job_layer import JobLayers
from hostd.control.objects.values import Uploads
from hostd.errors import NotFoundError
from hostd.fs import CAS, Fetcher, ImageStore, Tree
from hostd.fs.streaming.reader import ContentReader
from hostd.fs.tree import directory, symlink
from hostd.model import ImageConfig, SourceFile
from hostd.model.jobs import NewJob, UnchangedFiles

pytestmark = pytest.mark.anyio


@pytest.fixture
def images(tmp_path, monkeypatch):
    monkeypatch.setattr("os.fdatasync", lambda _: None)
    monkeypatch.setattr("os.fsync", lambda _: None)
    return ImageStore(CAS(tmp_path / "cas"), tmp_path / "images")


def layers_of(images, earlier=None, workdir="/job"):
    """Files are named by their blobs. Ada's job "fc-1" has the ``earlier`` layers."""
    reader = ContentReader(images.cas, Fetcher(images.cas, [], 20))
    fs = SimpleNamespace(prepare_image=AsyncMock(), reader=reader)
    row = SimpleNamespace(owner="ada", layers=earlier, program=SimpleNamespace(directory=workdir))
    store = SimpleNamespace(
        images=SimpleNamespace(uploads=AsyncMock(return_value={})),
        jobs=SimpleNamespace(get=AsyncMock(side_effect={"fc-1": row}.get)),
    )
    uploads = Uploads(store, None, SimpleNamespace(peers=None), images.cas, fs, None, None, None)
    return JobLayers(images.cas, images, fs, uploads, store)


def job_with(files, times_ns=None, unchanged=None):
    given = {"name": "j", "image_id": "", "command": ["true"], "directory": "/job"}
    return NewJob(**given, source=list(files), times_ns=times_ns or {}, unchanged=unchanged)


def named(code_id, *paths, job_id="fc-1"):
    names = {}
    for parent, _, name in (path.rpartition("/") for path in paths):
        names.setdefault(parent, []).append(name)
    return UnchangedFiles(job_id=job_id, code_id=code_id, names=names)


@pytest.mark.parametrize(("user", "is_read_again"), [("", False), ("7:8", True)])
async def test_any_series_of_changes_gives_the_layers_of_a_first_submission(
    images, user, is_read_again
):
    dice = random.Random(1)
    tree = Tree(directory(children={b"job": symlink(b"/opt"), b"opt": directory(0o700)}))
    base = images.save(tree, ImageConfig(user=user))
    blobs = [images.cas.put_bytes(bytes([n]) * size) for n in range(3) for size in (0, 10, 2_000)]
    paths = [f"/job/{folder}/{name}" for folder in ("a", "a/b", "ü") for name in range(4)]
    files, times_ns, seen = {}, {}, set()
    earlier = await layers_of(images).job_layers(base, job_with([]), "ada")
    for _ in range(150):
        path, change = dice.choice(paths), dice.randrange(9)
        if change < 5:
            mode = dice.choice((0o644, 0o755))
            files[path] = SourceFile(path=path, digest=dice.choice(blobs), mode=mode)
        elif change == 5:
            files[path] = SourceFile(path=path, kind="symlink", target=dice.choice(paths))
        elif change == 6:
            files.pop(path, None)
        else:
            times_ns[path] = dice.randrange(10**18)
        kept = [each.path for each in files.values() if each.kind == "file" and each.path != path]
        rest = [each for each in files.values() if each.path not in kept]
        job = job_with(rest, times_ns, named(earlier[0], *kept))
        leader = ImageStore(images.cas, images.root) if is_read_again else images
        earlier = await layers_of(leader, earlier).job_layers(base, job, "ada")
        whole = job_with(files.values(), times_ns)
        assert earlier == await layers_of(images).job_layers(base, whole, "ada")
        seen.add(earlier)
    assert len(seen) > 80


async def test_only_files_that_the_owners_job_still_has_can_be_named(images):
    base, other = (images.save(Tree(), ImageConfig(user=user)) for user in ("", "7"))
    file = SourceFile(path="/job/d/f", digest=images.cas.put_bytes(bytes(2_000)))
    earlier = code, _ = await layers_of(images).job_layers(base, job_with([file]), "ada")

    async def take(files, *, image=base, owner="ada", row=(earlier, "/job")):
        return await layers_of(images, *row).job_layers(image, job_with([], None, files), owner)

    right = named(code, "/job/d/f")
    assert await take(right) == earlier
    for wrong in ({"owner": "bob"}, {"image": other}, {"row": (earlier, "/")}):
        with pytest.raises(NotFoundError, match="you have no job with"):
            await take(right, **wrong)
    for files in (named(other, "/job/d/f"), named(code, "/job/d/f", job_id="fc-2")):
        with pytest.raises(NotFoundError, match="you have no job with"):
            await take(files)
    for path in ("/job/d", "/job/d/g", "/job/e/f", "/job/d/f/f", "/job/d/.."):
        with pytest.raises(NotFoundError, match="it has no file"):
            await take(named(code, path))
    images.cas.delete(file.digest)
    with pytest.raises(NotFoundError, match="lacks the content of /job/d/f"):
        await take(right)
