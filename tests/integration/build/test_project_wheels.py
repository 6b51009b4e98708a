"""A project's environment costs what has changed in it, and equals a clean installation."""

import random

import pytest

import hostd
from hostd.runner.project.tool_versions import TESTED
from tests.integration.build.wheel_index import SITE, differences, wheel
from tests.integration.build.wheel_lab import WITHOUT, open_lab
from tests.support.project_builds import INSTALLERS_OWN, build, project_of

pytestmark = pytest.mark.anyio
MODULES = {"large": 120, "first": 3, "second": 2, "third": 1}


@pytest.fixture(scope="module")
async def lab(tmp_path_factory, anyio_backend):
    async with open_lab(tmp_path_factory.mktemp("wheels") / "data") as made:
        made.offer(f"uv=={TESTED['uv']}")
        for name, count in MODULES.items():
            for version in "123":
                text = f"VALUE = '{(name + version) * 300}'\n"
                files = {f"{name}/v{version}/m{n}.py": f"{text}N = {n}\n" for n in range(count)}
                files[f"@.data/scripts/{name}*"] = f"#!/bin/sh\necho {version}\n"
                made.packages.update([wheel(name, version, files)])
        yield made


async def compare(lab, plan, files):
    """Build with the store and without it, and return the first log."""
    image, said = await build(lab, plan, files)
    clean, _ = await build(lab, plan, files, uses_store=False)
    found = differences(lab.workshop, image, clean)
    assert not {path: sides for path, sides in found.items() if not INSTALLERS_OWN.search(path)}
    return said


def long(*tools):
    return [pytest.param(each, marks=pytest.mark.long) for each in tools]


@pytest.mark.parametrize("tool", ["uv pip", *long("pip", "uv", "poetry")])
async def test_one_more_package_compiles_and_stores_only_itself(lab, tool):
    name = f"for{tool.replace(' ', '')}"
    lab.packages.update([wheel(name, "1", {f"{name}.py": "NEW = 1\n"})])
    before, _ = await build(lab, *project_of(lab, tool, {"large": 1}))
    after, said = await build(lab, *project_of(lab, tool, {"large": 1, name: 1}))
    assert "wheels from the store: 2; new: 1, compiled: 1 (files: 1)" in said
    assert WITHOUT not in said
    old, new = map(lab.workshop.images.blob_sizes, (before, after))
    files = new.keys() - old.keys() - set(lab.workshop.images.manifest(after).own_blobs())
    assert sum(new[blob] for blob in files) < 50_000


@pytest.mark.long
async def test_random_changes_give_the_files_of_a_clean_installation_by_poetry(lab):
    chance = random.Random(3)
    versions = {"large": 1, "first": 1, "second": 1}
    for _ in range(3):
        added = chance.choice(sorted(MODULES.keys() - versions.keys()))
        removed, changed = chance.sample(sorted(versions), 2)
        del versions[removed]
        versions[changed] = versions[changed] % 3 + 1
        versions[added] = chance.randint(1, 3)
        said = await compare(lab, *project_of(lab, "poetry", {**versions, "tool": 2}))
        assert "wheels from the store: 5;" in said
        assert WITHOUT not in said


@pytest.mark.long
async def test_a_project_compiles_nothing_that_pip_install_has_compiled(lab):
    await lab.build(hostd.Image.debian_slim().pip_install("plain"))
    _, said = await build(lab, *project_of(lab, "uv pip", {"plain": 1}))
    assert "compiled: 0" in said


@pytest.mark.long
@pytest.mark.parametrize("tool", ["pip", "uv pip"])
@pytest.mark.parametrize("name", ["source", "private"])
async def test_a_built_wheel_and_a_wheel_of_the_project_stay_out_of_the_store(lab, tool, name):
    plan, files = project_of(lab, tool, {name: 1})
    if name == "private":
        files.update([wheel("private", "1", {"private.py": ""})])
        files["r.txt"] += "\n--find-links ."
    _, said = await build(lab, plan, files)
    assert "wheels from the store:" not in said


@pytest.mark.long
async def test_a_wheel_with_a_link_in_uvs_cache_is_installed_without_the_store(lab):
    lab.packages.update([wheel("planted", "1", {"planted/m.py": "M = 1\n"})])
    project = project_of(lab, "uv pip", {"planted": 1})
    await build(lab, *project)
    plant = "cd $UV_CACHE_DIR/archive-v*/*/planted && ln -s m.py x.py"
    await lab.build(hostd.Image.debian_slim().run_commands(f"rm -r $UV_CACHE_DIR-stored; {plant}"))

    image, said = await build(lab, *project)

    assert "planted is copied from uv's cache: 'planted/x.py' is not a regular file" in said
    assert lab.workshop.read(image, f"{SITE}/planted/m.py") == b"M = 1\n"


@pytest.mark.parametrize("tool", long("uv pip", "pip", "uv"))
async def test_one_more_package_beside_a_huge_one_stores_no_new_index(lab, tool):
    files = {f"huge/d{n // 100}/f{n}.txt": f"{n:900}" for n in range(3_000)}
    lab.packages.update([wheel("huge", "1", files)])
    before, _ = await build(lab, *project_of(lab, tool, {"huge": 1}))
    after, _ = await build(lab, *project_of(lab, tool, {"huge": 1, "third": 1}))
    old, new = (set(lab.workshop.images.blobs(each)) for each in (before, after))
    stored = sum(map(lab.workshop.cas.size, new - old)) + len(lab.workshop.images.text(after))
    assert stored < 300_000
