"""Finds installed extensions that cannot load for lack of CUDA's libraries.

A wheel that an earlier build has compiled comes from the cache, so no call of nvcc brings them.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Iterator

from hostd.runner.project.other_builds import installed_records
from hostd.runner.project.pytorch import PyTorch
from hostd.runner.project.step import Step

_MISSING = re.compile(r"(lib(?:cudart|cublas|cusparse|cusolver|curand)\.so\.\d+) => not found")


def missing_libraries(step: Step, torch: PyTorch | None, since_s: float) -> dict[str, str]:
    """Return a library that each package lacks, among those installed since a time."""
    missing = {}
    for record in installed_records(step):
        name = record.parent.name.partition("-")[0]
        if name == "torch" or record.lstat().st_ctime < since_s:
            continue
        for path in _compiled_files(record):
            linked = step.ask("ldd", str(path)) or ""
            if "not found" in linked or not path.is_file():
                step.wheels.require_all_files(f"{name} may be linked to other packages")
            # PyTorch loads its own CUDA libraries before any of its extensions.
            is_served = torch is not None and torch.cuda and re.search("lib(c10|torch)", linked)
            if (found := _MISSING.search(linked)) and not is_served:
                missing[name] = found[1]
                break
    return missing


def _compiled_files(record: Path) -> Iterator[Path]:
    """Yield a package's libraries. One from an index brings or names all that it needs."""
    tags = record.with_name("WHEEL")
    if not tags.is_file() or re.search("manylinux|musllinux", tags.read_text(errors="replace")):
        return
    for name in re.findall(r"(?m)^([^,\n]+\.so[.\d]*),", record.read_text(errors="replace")):
        yield record.parents[1] / name
