"""How fast the kernel and the OCI runtime run containers of ``true``: the floor for an array.

Each container is kept apart as a task is: by a writable layer on the disk, namespaces, control
groups, a seccomp filter and an init. All that a daemon does is left out. Nothing is scheduled,
logged, saved or reported, and each worker process keeps one empty network namespace.
"""

from __future__ import annotations

import json
import multiprocessing
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from benchmarks.measure import timed
from hostd.fs import mounting
from hostd.runtime import syscalls
from hostd.runtime.cgroup import CgroupTree
from hostd.runtime.oci.bundle import INIT_TARGET, HostLimits, Placement, make_config
from hostd.runtime.oci.crun import CrunShortcuts
from hostd.runtime.oci.oci import find_program
from hostd.runtime.oci.rootfs import User
from hostd.runtime.spec import BindMount, ContainerSpec
from tests import small_rootfs
from tests.daemon_process import CACHE

GROUP = "hostd-bench-bare"
TIMEOUT_S = 600
NAME = "NAME_OF_THE_CONTAINER"


@dataclass(frozen=True)
class Runner:
    """Runs containers one after the other, in a worker process."""

    crun: str
    memory: Path
    disk: Path
    config: str

    def run(self, names: list[str]) -> None:
        for name in names:
            with self._prepared(name):
                self._crun(name, "run", "--no-new-keyring")

    def compiled_filter(self) -> dict[str, str]:
        """Return the annotations by which hostd spares crun the compiling of the filter."""
        with self._prepared("first"), closing(CrunShortcuts(self.crun)) as shortcuts:
            self._crun("first", "create", "--no-new-keyring")
            shortcuts.learn("function", self.memory / "state" / "first")
            self._crun("first", "delete", "--force")
            return shortcuts.annotations("function")

    def _crun(self, name: str, *words: str) -> None:
        command = [self.crun, "--root", f"{self.memory}/state", *words, name]
        subprocess.run(command, cwd=self.memory / name, check=True)

    @contextmanager
    def _prepared(self, name: str) -> Iterator[None]:
        bundle, layer = self.memory / name, self.disk / name
        root, upper, work = bundle / "root", layer / "upper", layer / "work"
        for directory in (bundle, layer, root, upper, work):
            directory.mkdir()
        layers = mounting.OverlayLayers(lower=[self.disk / "image"], upper=upper, work=work)
        mounting.mount_overlay(root, layers)
        (bundle / "config.json").write_text(self.config.replace(NAME, name))
        yield
        mounting.unmount(root)
        shutil.rmtree(layer)


def _isolate_worker() -> None:
    syscalls.unshare(syscalls.CLONE_NEWNET | syscalls.CLONE_NEWNS)
    syscalls.mount("none", "/", flags=syscalls.MS_REC | syscalls.MS_SLAVE)
    tree = CgroupTree.read()
    if tree.version == "hybrid" and tree.unified is not None:  # crun refuses that.
        syscalls.mount("none", tree.unified.mount_point, "tmpfs")


def bare_containers_s(count: int, at_once: int) -> float:
    """Return the seconds that crun takes for so many containers."""
    tree, forking = CgroupTree.read(), multiprocessing.get_context("fork")
    with (
        tempfile.TemporaryDirectory(dir="/run") as memory,
        tempfile.TemporaryDirectory(dir=CACHE) as disk,
        closing(CrunShortcuts(find_program("crun").path)) as crun,
        ProcessPoolExecutor(at_once, forking, _isolate_worker) as workers,
    ):
        image = small_rootfs.build(Path(disk, "image"))
        (image / INIT_TARGET[1:]).parent.mkdir(parents=True)
        (image / INIT_TARGET[1:]).touch()
        config = _config(Path(memory), tree)
        runner = Runner(crun.path, Path(memory), Path(disk), json.dumps(config))
        shares = [[f"c{n}" for n in range(first, count, at_once)] for first in range(at_once)]
        try:
            config["annotations"] = workers.submit(runner.compiled_filter).result(TIMEOUT_S)
            runner = replace(runner, config=json.dumps(config))
            os.sync()
            return timed(lambda: list(workers.map(runner.run, shares, timeout=TIMEOUT_S)))
        finally:
            for hierarchy in tree.hierarchies:
                with suppress(FileNotFoundError):
                    (hierarchy.mount_point / GROUP).rmdir()


def _config(memory: Path, tree: CgroupTree) -> dict[str, object]:
    init = BindMount(source=Path(shutil.which("catatonit") or "catatonit"), target=INIT_TARGET)
    spec = ContainerSpec(id=NAME, rootfs=memory / NAME / "root", args=["true"], cpu=0.125)
    netns = Path("/proc/self/ns/net")
    placement = Placement(cgroup=f"/{GROUP}/{NAME}", user=User(), netns=netns, files=(init,))
    limits = HostLimits.read(swap_accounting=False, pure_v2=tree.version == "v2")
    return make_config(spec, placement, limits)
