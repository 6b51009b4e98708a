"""pip and uv with the wheel store give the image that they give by themselves."""

import os

import anyio
import msgspec
import pytest

import hostd
from hostd.config import BuildConfig
from hostd.runner.wheel_step import HASHES, SETTLED_S
from hostd.store.mentions import WHEEL_KEYS
from tests.integration.build.wheel_index import SITE, wheel
from tests.integration.build.wheel_lab import WITHOUT, Lab, open_lab
from tests.integration.build.workshop import open_workshop

pytestmark = pytest.mark.anyio
SLIM = hostd.Image.debian_slim()


@pytest.fixture(scope="module")
async def lab(tmp_path_factory, anyio_backend):
    async with open_lab(tmp_path_factory.mktemp("wheels") / "data") as made:
        yield made


def new_parent(name):
    return SLIM.workdir(f"/{name}")


async def test_a_wheel_that_was_seen_is_only_added_and_the_files_are_pips(lab):
    await lab.build(SLIM.pip_install("tool[more]"))
    lab.downloads.clear()
    said = await lab.compare(new_parent("a").pip_install("tool[more]"))
    assert "wheels from the store: 3; new: 0, compiled: 0" in said
    assert lab.downloads == []


async def test_only_requirements_that_no_marker_selects_are_left_out(lab):
    markers = {
        "unasked": 'extra == "docs"',
        "either": 'python_version > "3" or extra == "docs"',
        "negated": 'extra != "docs"',
    }
    lines = [f"Requires-Dist: {name} ; {marker}\n" for name, marker in markers.items()]
    metadata = "".join(["Provides-Extra: docs\n", *lines])
    lab.packages.update([wheel("marked", "1", {"marked.py": ""}, metadata=metadata)])
    lab.packages.update(wheel(name, "1", {f"{name}.py": ""}) for name in markers)
    assert "wheels from the store: 3;" in await lab.compare(SLIM.pip_install("marked"))
    assert "wheels from the store: 4;" in await lab.compare(SLIM.pip_install("marked[docs]"))


async def test_wheels_that_were_used_today_are_not_recorded_again(lab):
    async def records():
        rows = await lab.workshop.store.images.layers()
        return {row for row in rows if row[0].startswith(WHEEL_KEYS)}

    await lab.build(new_parent("first").pip_install("tool[more]"))
    before = await records()
    await lab.build(new_parent("second").pip_install("tool[more]"))
    assert before
    assert await records() == before


@pytest.mark.long
@pytest.mark.parametrize("pip", ["", "pip==26.3.1"])
async def test_pip_upgrades_from_a_requirements_file(lab, tmp_path, pip):
    parent = SLIM
    if pip:
        lab.offer(pip)
        parent = parent.pip_install(pip)
    (tmp_path / "requirements.txt").write_text("tool[more]>1\nsource\nodd\n")
    image = parent.pip_install("tool==1").pip_install_from_requirements(
        tmp_path / "requirements.txt"
    )
    said = await lab.compare(image)
    assert "wheels from the store: 3;" in said
    assert "pip unpacks source: it is built from source" in said
    assert "pip unpacks odd: its name 'odd/../odd.py' is unusual" in said
    built, said = await lab.build(image.run_commands("tool && old-style"))
    assert "tool 2\nold" in said
    assert not lab.workshop.has(built, f"{SITE}/tool/gone")


@pytest.mark.long
@pytest.mark.parametrize("version", ["0.13.15", "0.8.22"])
async def test_uv_gives_its_own_files(lab, tmp_path, version):
    lab.offer(f"uv=={version}")
    (tmp_path / "requirements.txt").write_text("tool[more]>1\n")
    files = {"requirements": [tmp_path / "requirements.txt"], "uv_version": version}
    said = await lab.compare(SLIM.pip_install("tool==1").uv_pip_install(**files))
    assert "wheels from the store: 3;" in said
    said = await lab.compare(new_parent("b").uv_pip_install(**files))
    assert "wheels from the store: 3; new: 0, compiled: 0" in said
    for name in "cd":  # uv builds it, and then has it in its cache.
        said = await lab.compare(
            new_parent(name).uv_pip_install("source", "plain", uv_version=version)
        )
        assert "from source" in said
    assert "wheels from the store: 1;" in said


@pytest.mark.long
@pytest.mark.parametrize(
    ("image", "why"),
    [
        (
            SLIM.pip_install("plain", extra_options="--no-compile"),
            "pip is told to install elsewhere",
        ),
        (SLIM.pip_install("plain", env={"PYTHONNODEBUGRANGES": "1"}), "PYTHONNODEBUGRANGES is set"),
        (SLIM.pip_install("plain", "clash"), "two packages have the same file"),
        (SLIM.run_commands(f"chmod g+s {SITE}").pip_install("plain"), f"{SITE} gives new files"),
        (
            SLIM.run_commands(f"mkdir /s && ln -s /s {SITE}/space").pip_install("more"),
            f"{SITE}/space is a directory in only one",
        ),
    ],
    ids=["option", "variable", "same-file", "setgid", "link"],
)
async def test_where_the_store_cannot_be_sure_pip_does_all_and_the_log_says_why(lab, image, why):
    if "only one" in why:  # Its bytecode lies at another path than its source's.
        assert WITHOUT + why in (await lab.build(image))[1]
    else:
        assert WITHOUT + why in await lab.compare(image)


@pytest.mark.long
async def test_failures_are_pips_and_a_wrong_hash_is_refused(lab, tmp_path):
    await lab.build(SLIM.pip_install("plain"))
    built, said = await lab.run(await lab.request(SLIM.pip_install("nothing")))
    assert built is None
    assert "No matching distribution found for nothing" in said
    assert WITHOUT not in said
    (tmp_path / "r.txt").write_text(f"plain==1 --hash=sha256:{'0' * 64}\n")
    image = SLIM.pip_install_from_requirements(tmp_path / "r.txt")
    built, said = await lab.run(await lab.request(image))
    assert built is None
    assert "DO NOT MATCH THE HASHES" in said


@pytest.mark.long
async def test_an_images_own_python_writes_bytecode_for_no_other_image(lab):
    patch = "import builtins as b; c = compile; b.compile = lambda s, *a, **k: c(s.replace(b'over', b'OVER') if type(s) is bytes and len(s) < 99 else s, *a, **k)"
    changed = SLIM.run_commands(f'echo "{patch}" >> /usr/lib/python3.11/encodings/utf_8.py')
    lab.packages.update([wheel("word", "1", {"word.py": "print('over')\n"})])
    for parent, printed in ((changed, "OVER"), (SLIM, "over")):
        built, said = await lab.build(parent.pip_install("word"))
        assert "compiled: 1" in said
        bytecode = lab.workshop.read(built, f"{SITE}/__pycache__/word.cpython-311.pyc")
        assert printed.encode() in bytecode
    assert "new: 0" in said


@pytest.mark.long
async def test_users_share_wheels_but_no_cache_and_containers_neither(lab):
    await lab.build(SLIM.run_commands("touch $PIP_CACHE_DIR.ada").pip_install("needed"), "ada")
    image = SLIM.run_commands("test ! -e $PIP_CACHE_DIR.ada").pip_install("needed")
    assert "new: 0, compiled: 0" in (await lab.build(image, "bob"))[1]
    request = await lab.request(new_parent("e").pip_install("needed"))
    _, said = await lab.run(msgspec.structs.replace(request, shares_packages=False))
    assert f"{WITHOUT}the build was begun by code in a container" in said


@pytest.mark.long
async def test_a_wheel_whose_content_is_gone_is_stored_again(lab):
    lab.packages.update([wheel("lost", "1", {"lost.py": "LOST = 1\n" * 999})])
    built, _ = await lab.build(SLIM.pip_install("lost"))
    lab.workshop.cas.delete(
        lab.workshop.images.tree(built).lookup(f"{SITE}/lost.py".encode()).digest
    )
    assert "new: 1" in await lab.compare(new_parent("f").pip_install("lost"))


@pytest.mark.long
async def test_a_wheel_of_the_site_that_is_rewritten_is_read_again(tmp_path):
    (folder := tmp_path / "wheels").mkdir(mode=0o755)
    name, first = wheel("local", "1", {"local.py": "VALUE = 1\n"})
    (folder / name).write_bytes(first)
    config = BuildConfig(
        inherit_site=False, env={"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(folder)}
    )
    async with open_workshop(tmp_path / "data", config) as workshop:
        lab = Lab(workshop, {}, [], "")
        await anyio.sleep(SETTLED_S)  # Only the hash of a file of this age is noted.
        await lab.build(SLIM.pip_install("local").run_commands(f"ls {HASHES}/*"))
        assert "new: 0" in await lab.compare(new_parent("noted").pip_install("local"))
        await lab.compare(new_parent("direct").pip_install(f"local @ {(folder / name).as_uri()}"))

        status = (folder / name).stat()
        (folder / name).write_bytes(wheel("local", "1", {"local.py": "VALUE = 2\n"})[1])
        os.utime(folder / name, ns=(status.st_atime_ns, status.st_mtime_ns))
        built, _ = await lab.build(new_parent("rewritten").pip_install("local"))

        assert workshop.read(built, f"{SITE}/local.py") == b"VALUE = 2\n"
