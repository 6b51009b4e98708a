"""The layers of apps' code, which a new leader makes again for every deployed app."""

from types import SimpleNamespace

import pytest

from hostd.control.apps.registration import Registration, mount_points
from hostd.fs import CAS, ImageStore
from hostd.fs.image import UNDESCRIBED
from hostd.ids import new_id
from hostd.model import AppRequest, FunctionSpec, SourceFile
from tests.state_host import with_parts

CODE = ("/root/app", None, 0o755, "dir", None)


@pytest.fixture
def lab(tmp_path, monkeypatch):
    images = ImageStore(CAS(tmp_path / "cas"), tmp_path / "images")
    base, prepared = images.source_index([]), []

    async def known_image(_self, ref, **_):
        return ref

    async def prepare_image(image):
        prepared.append(image)

    async def with_entries(_files, make):
        return make([CODE], UNDESCRIBED)

    monkeypatch.setattr(Registration, "known_image", known_image)
    registration = with_parts(
        Registration,
        images=images,
        fs=SimpleNamespace(prepare_image=prepare_image),
        uploads=SimpleNamespace(with_entries=with_entries),
    )

    async def define(**options):
        source = [SourceFile(path=CODE[0], kind="dir", mode=CODE[2])]
        spec = FunctionSpec(name="f", image_id=base, module="m", qualname="f", source=source)
        app = AppRequest(name="app", functions=[spec])
        return await registration.define_functions(new_id("ap"), app, is_deployed=True, **options)

    return SimpleNamespace(images=images, base=base, prepared=prepared, define=define)


async def test_apps_that_come_back_together_prepare_their_image_once(lab):
    ready = {}
    for _ in range(3):
        await lab.define(ready_images=ready)
    assert lab.prepared == [lab.base]


async def test_each_new_app_prepares_its_image(lab):
    for _ in range(2):
        await lab.define()
    assert lab.prepared == [lab.base] * 2


async def test_a_layer_has_the_same_id_as_one_made_from_stored_blobs(lab):
    """A new leader adopts only those containers whose layers have the ids that it computes."""
    [function] = await lab.define()
    stored = lab.images.source_index([*mount_points(lab.images.cas), CODE], base=lab.base)
    assert function.layers == (stored, lab.base)
