"""A job's files are saved after a power cut has taken the fetched image from its host."""

from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from hostd.errors import NotFoundError
from hostd.fs import CAS, DirectorySource, Fetcher, ImageStore, RootFS, Tree, directory
from hostd.fs.arrival import have_index
from hostd.jobs.saved_state import SavedPaths
from hostd.jobs.saving import JobLayer, JobOrigin, SavingParts
from hostd.model import ImageConfig

pytestmark = pytest.mark.anyio


def store_in(path):
    return ImageStore(CAS(path / "cas"), path / "images")


@pytest.fixture
def image(tmp_path):
    tree = Tree(directory(children={b"job": directory()}))
    return store_in(tmp_path / "holder").save(tree, ImageConfig())


@pytest.fixture
def save(tmp_path, image):
    images = store_in(tmp_path / "own")
    fetcher = Fetcher(images.cas, [DirectorySource(tmp_path / "holder/cas/objects")], 20)
    upper = tmp_path / "layer/upper"
    (upper / "job").mkdir(parents=True)
    (upper / "job/state").write_text("step 7")
    places = {"path": tmp_path / "root", "upper": upper, "work": upper.with_name("work")}
    root = RootFS(name="", images=(), mounted_at_s=0, phases_us={}, is_mounted=False, **places)
    store = AsyncMock()
    store.jobs.attempt.return_value = SimpleNamespace(ended_at_us=0, host_id="ho-1", gang=None)
    parts = SavingParts(
        store=store,
        fs=SimpleNamespace(have_index=partial(have_index, images, fetcher)),
        images=images,
        secure=AsyncMock(),
        reports=SimpleNamespace(has_files=lambda _: False, outcome_of=lambda _: "lost"),
    )
    origin = JobOrigin(
        subject=SimpleNamespace(container_id="ta-1"),
        paths=SavedPaths("/job", "/job", ()),
        images=(image,),
        below=(image,),
        earlier=None,
    )
    layer = JobLayer(parts, root, origin)

    async def save():
        await layer.save()
        return images.tree(store.propose.call_args.args[0].layer).lookup(b"/job/state").inline

    return save


async def test_a_torn_manifest_is_fetched_again(save, image, tmp_path):
    (manifest,) = (tmp_path / "holder/images").glob(f"{image}*")
    (tmp_path / "own/images" / manifest.name).touch()
    assert await save() == b"step 7"


async def test_the_save_succeeds_once_the_holder_of_the_image_is_back(save, tmp_path):
    (tmp_path / "holder").rename(tmp_path / "off")
    with pytest.raises(NotFoundError):
        await save()
    (tmp_path / "off").rename(tmp_path / "holder")
    assert await save() == b"step 7"
