"""mmdebstrap that is absent, fails, or hangs."""

import asyncio
import os

import pytest
import zstandard

from hostd.build import aptsources, base
from hostd.build.debian import base_archive
from hostd.build.debian import mmdebstrap as program_module
from hostd.build.site import gather
from hostd.config import BuildConfig
from hostd.errors import ImageBuildError
from hostd.fs import CAS, Tree, blob_file, place
from hostd.fs.tree import differences
from tests.integration.build.workshop import wait_until

pytestmark = pytest.mark.anyio
ASKED_FOR_ITS_DEFAULT = """case $4 in --setup-hook=*)
    mkdir -p "$6/etc/apt"
    echo "deb http://public.example/debian bookworm main" > "$6/etc/apt/sources.list"
    exec sh -c "${4#--setup-hook=}" hook "$6"
esac"""


@pytest.fixture
def cas(tmp_path):
    opened = CAS(tmp_path / "cas")
    yield opened
    opened.close()


@pytest.fixture
def mmdebstrap(tmp_path, monkeypatch):
    """Puts a shell script in the place of the program."""

    def install(script):
        folder = tmp_path / "bin"
        folder.mkdir()
        if script is not None:
            program = folder / "mmdebstrap"
            program.write_text(f"#!/bin/sh\n{ASKED_FOR_ITS_DEFAULT}\n{script}\n")
            program.chmod(0o755)
        monkeypatch.setenv("PATH", str(folder))

    return install


async def make(tmp_path, cas, lines, mirror="http://mirror.lab/debian"):
    root = tmp_path / "host"
    config = BuildConfig(mirror=mirror)
    site = gather(config, suite="bookworm", environ={}, home=root, root=root, apt_dump="")
    return await base.make_tree(site, scratch=tmp_path / "scratch", cas=cas, line=lines.append)


async def test_absent_program_is_named(tmp_path, cas, mmdebstrap):
    mmdebstrap(None)
    with pytest.raises(ImageBuildError, match="mmdebstrap is not installed") as caught:
        await make(tmp_path, cas, [])
    assert "apt-get install mmdebstrap" in caught.value.hint
    assert not (tmp_path / "scratch").exists()


async def test_host_without_debians_sources_takes_mmdebstraps_own(tmp_path, cas, mmdebstrap):
    mmdebstrap('for last; do :; done; cat "$last"')
    lines = []
    await make(tmp_path, cas, lines, mirror="")
    signed = f"[signed-by={aptsources.DEBIAN_KEYRING}]"
    assert lines == [f"deb {signed} http://public.example/debian bookworm main"]


def test_obstacle_is_the_missing_program_unless_there_is_a_bundle(
    tmp_path, mmdebstrap, monkeypatch
):
    config = BuildConfig(inherit_site=False)
    mmdebstrap(None)
    assert "mmdebstrap is not installed" in base.obstacle(config).text
    monkeypatch.setattr("sys.prefix", str(tmp_path))
    archive = tmp_path / "share/hostd/base-image.tar.zst"
    archive.parent.mkdir(parents=True)
    archive.write_bytes(zstandard.compress(bytes(1024)))
    assert base.obstacle(config) is None
    archive.write_text("<html>not found</html>")
    assert f"{archive} cannot be read" in base.obstacle(config).text


def test_obstacle_is_the_missing_keyring_unless_the_mirror_needs_none(mmdebstrap, monkeypatch):
    mmdebstrap("exit 1")
    assert base.obstacle(BuildConfig(inherit_site=False)) is None
    monkeypatch.setattr(aptsources, "DEBIAN_KEYRING", "/nonexistent/keyring.gpg")
    assert "debian-archive-keyring" in base.obstacle(BuildConfig(inherit_site=False)).hint
    trusted = "deb [trusted=yes] http://mirror.lab/debian bookworm main"
    assert base.obstacle(BuildConfig(inherit_site=False, mirror=trusted)) is None


@pytest.mark.parametrize("damage", ["cut in half", "last byte missing", "one byte changed"])
def test_damaged_file_of_the_bundle_is_refused(tmp_path, cas, damage):
    content = os.urandom(300_000)
    tree = Tree()
    place(tree.root, b"/file", blob_file(cas.put_bytes(content), len(content)))
    path = tmp_path / "image.tar.zst"
    base_archive.write(tree, cas, path)
    assert differences(base_archive.read(path, cas), tree) == []
    data = bytearray(path.read_bytes())
    if damage == "one byte changed":
        data[150_000] ^= 1
    else:
        del data[150_000 if damage == "cut in half" else -1 :]
    path.write_bytes(data)
    with pytest.raises(ImageBuildError, match="cannot be read"):
        base_archive.read(path, cas)


async def test_failure_shows_the_last_lines(tmp_path, cas, mmdebstrap):
    mmdebstrap("seq 1 50; echo 'E: no mirror' >&2; exit 25")
    lines = []
    with pytest.raises(ImageBuildError, match="status 25") as caught:
        await make(tmp_path, cas, lines)
    assert lines[-1] == "E: no mirror"
    assert len(lines) == 51
    assert caught.value.fields["output"][-1] == "E: no mirror"
    assert len(caught.value.fields["output"]) == program_module.OUTPUT_TAIL
    assert not (tmp_path / "scratch").exists()


async def test_arguments_environment_and_result(tmp_path, cas, mmdebstrap):
    mmdebstrap(
        'for last; do :; done; echo "$@"; cat "$last"; env\n'
        'eval "target=\\${$(($# - 1))}"; mkdir -p "$target/etc" && echo 1 > "$target/etc/made"'
    )
    lines = []
    tree = await make(tmp_path, cas, lines)
    assert tree.lookup(b"/etc/made").inline == b"1\n"
    assert "--variant=minbase" in lines[0]
    assert [each.uri for each in aptsources.parse_lines("\n".join(lines))] == [
        "http://mirror.lab/debian"
    ]
    assert b"mirror.lab" not in tree.lookup(b"/etc/apt/sources.list").inline
    assert f"SOURCE_DATE_EPOCH={base.EPOCH_S}" in lines


@pytest.fixture
async def all_ended(monkeypatch):
    """Wait for the end of each run's output, which comes when its last process has gone."""
    start, processes = program_module._start, []

    async def noted_start(*arguments):
        processes.append(await start(*arguments))
        return processes[-1]

    monkeypatch.setattr(program_module, "_start", noted_start)
    yield
    async with asyncio.timeout(60):
        for each in processes:
            await each.communicate()


@pytest.mark.usefixtures("all_ended")
async def test_cancelled_run_leaves_no_process_and_no_files(tmp_path, cas, mmdebstrap):
    mmdebstrap("echo begun; sleep 1000")
    lines = []
    task = asyncio.create_task(make(tmp_path, cas, lines))
    await wait_until(lambda: lines == ["begun"])
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert not (tmp_path / "scratch").exists()


@pytest.mark.usefixtures("all_ended")
async def test_run_that_takes_too_long_is_ended(tmp_path, cas, mmdebstrap, monkeypatch):
    monkeypatch.setattr(program_module, "TIMEOUT_S", 0.3)
    mmdebstrap("sleep 1000")
    with pytest.raises(ImageBuildError, match="did not end within"):
        await make(tmp_path, cas, [])
