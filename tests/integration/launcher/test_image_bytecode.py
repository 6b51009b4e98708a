"""An image whose Python the host lacks compiles the runner once, and not at each cold start."""

import asyncio
import pickle
import shutil
from pathlib import Path

import pytest

from hostd.agent.functions.image_bytecode import ImageBytecode
from hostd.fs import ingest_directory
from hostd.model import ImageConfig, RunnerInput
from tests.small_rootfs import put_program
from tests.support.pythons import OLDEST_IN_IMAGES, python_of

NOTES_COMPILATIONS = """
import sys
sys.compiled = []
sys.addaudithook(lambda event, given: event == "compile" and sys.compiled.append(str(given[1])))
"""
APP = """
import sys
def f():
    return [path.rpartition("/")[2] for path in sys.compiled if path.startswith("/run/hostd/lib/")]
"""


def tree_with_python(version, root, cas):
    shutil.copytree(Path(python_of(version)).parents[1], root / "opt", symlinks=True)
    (root / f"opt/lib/python{version}/sitecustomize.py").write_text(NOTES_COMPILATIONS)
    put_program("sh", root)
    (libc,) = root.rglob("libc.so.6")
    for name in ("libm.so.6", "libdl.so.2", "libpthread.so.0", "libutil.so.1", "librt.so.1"):
        shutil.copy("/" / libc.parent.relative_to(root) / name, libc.parent)
    return ingest_directory(root, cas)


async def compiled_at_a_start(host, image):
    handle, events = await host.start(APP, image=image)
    handle.send_input(RunnerInput(1, pickle.dumps(((), {}), 4)))
    return await events.value()


@pytest.mark.parametrize(
    "version", [OLDEST_IN_IMAGES, pytest.param("3.14", marks=pytest.mark.long)]
)
async def test_later_starts_of_that_image_alone_compile_only_the_script(host, tmp_path, version):
    tree = tree_with_python(version, tmp_path, host.cas)
    image, other = (
        host.images.save(tree, ImageConfig(env={"PATH": "/opt/bin", "NAME": name})) for name in "ab"
    )
    assert "serve.py" in await compiled_at_a_start(host, image)
    kept = host.run_dir / "image-bytecode" / image
    await host.until(lambda: kept.exists() and kept.stat().st_size)
    assert set(await compiled_at_a_start(host, image)) <= {"boot.py"}
    assert "serve.py" in await compiled_at_a_start(host, other)


async def test_a_stop_during_the_clean_up_leaves_no_root(host, monkeypatch):
    unmount = host.fs.unmount_rootfs

    async def cancel_and_unmount(root):
        compiling.cancel()
        await unmount(root)

    monkeypatch.setattr(host.fs, "unmount_rootfs", cancel_and_unmount)
    bytecode = ImageBytecode(host.allocations, host.images, lib=await host.launcher.wait_lib())
    async with asyncio.TaskGroup() as tasks:
        compiling = tasks.create_task(bytecode._compile(host.image, "/bin/false"))
    assert compiling.cancelled()
    assert host.fs.statistics().rootfs == 0
