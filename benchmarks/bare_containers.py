"""How fast the OCI runtime alone runs containers of ``true``: the floor for an array's tasks.

The containers have the least that keeps tasks apart: namespaces for processes and mounts, and a
control group with a memory limit. They share one root, and have no network, init or seccomp filter.
"""

from __future__ import annotations

import json
import subprocess
import tempfile
from contextlib import closing, suppress
from pathlib import Path

from benchmarks.measure import timed
from hostd.runtime.cgroup import CgroupTree
from hostd.runtime.oci.crun import CrunShortcuts
from hostd.runtime.oci.oci import find_programs
from tests import small_rootfs

GROUP = "hostd-bench-bare"
TIMEOUT_S = 600


def bare_containers_s(count: int, at_once: int) -> float:
    """Return the seconds that the runtime which hostd prefers takes for so many containers."""
    program, tree = find_programs("auto")[0], CgroupTree.read()
    # crun refuses a version 2 tree beside version 1 controllers.
    unified = tree.unified if tree.version == "hybrid" else None
    hide = "true" if unified is None else f"umount {unified.mount_point}"
    with (
        tempfile.TemporaryDirectory(dir="/run") as top,
        closing(CrunShortcuts(program.path)) as sealed,
    ):
        root = small_rootfs.build(Path(top, "root"))
        for number in range(count):
            Path(top, str(number)).mkdir()
            Path(top, str(number), "config.json").write_text(json.dumps(_config(root, number)))
        path = sealed.path if program.name == "crun" else program.path
        each = f"{path} --root {top}/state run --bundle {top}/NUMBER bare-NUMBER"
        script = f"{hide} && seq 0 {count - 1} | xargs -P {at_once} -I NUMBER {each}"
        command = ["unshare", "--mount", "sh", "-c", script]
        try:
            return timed(lambda: subprocess.run(command, check=True, timeout=TIMEOUT_S))
        finally:
            for hierarchy in tree.hierarchies:
                with suppress(FileNotFoundError):
                    (hierarchy.mount_point / GROUP).rmdir()


def _config(root: Path, number: int) -> dict[str, object]:
    return {
        "ociVersion": "1.0.2",
        "root": {"path": str(root)},
        "process": {"args": ["/bin/true"], "cwd": "/", "user": {"uid": 0, "gid": 0}},
        "mounts": [
            {"destination": "/proc", "type": "proc", "source": "proc"},
            {"destination": "/dev", "type": "tmpfs", "source": "tmpfs"},
        ],
        "linux": {
            "namespaces": [{"type": "pid"}, {"type": "mount"}],
            "cgroupsPath": f"/{GROUP}/{number}",
            "resources": {"memory": {"limit": 1 << 28}},
        },
    }
