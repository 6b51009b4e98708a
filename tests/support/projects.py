"""Small projects, wheels and conda channels for the tests of ``--project``."""

import hashlib
import io
import json
import os
import tarfile
import zipfile
from pathlib import Path

FLIT = '[build-system]\nrequires = ["flit_core"]\nbuild-backend = "flit_core.buildapi"\n'


def write_files(root: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return root


def write_outdated_table(root: Path) -> Path:
    """Write a project whose table.out says ``old``, until ``make`` lets it say ``new``."""
    rule = "table.out: table.in\n\tcp table.in table.out\n"
    write_files(root, {"Makefile": rule, "table.in": "new\n", "table.out": "old\n"})
    os.utime(root / "table.out", (1_600_000_000, 1_600_000_000))
    os.utime(root / "table.in", ns=(0, 1_700_000_000_123_456_789))
    return root


def pyproject(name: str, *dependencies: str, more: str = "", backend: str = FLIT) -> str:
    head = f'[project]\nname = "{name}"\nversion = "1.0"\ndescription = "A sample"\n'
    return f"{backend}{head}dependencies = {json.dumps(dependencies)}\n{more}\n"


def package(name: str, *dependencies: str, at: str = ".", more: str = "") -> dict[str, str]:
    """Return the files of a package in src/, whose ``ORIGIN`` is ``own``."""
    return {
        f"{at}/pyproject.toml": pyproject(name, *dependencies, more=more),
        f"{at}/src/{name}/__init__.py": 'ORIGIN = "own"\ndef main(): print(ORIGIN)\n',
    }


def add_wheel(
    folder: Path, name: str, *dependencies: str, files: dict[str, str] | None = None
) -> None:
    """Write the wheel of a module whose ``ORIGIN`` is ``index``, or else of these files."""
    folder.mkdir(parents=True, exist_ok=True)
    needs = "".join(f"Requires-Dist: {each}\n" for each in dependencies)
    info = f"{name}-9.0.dist-info"
    files = {
        **(files or {f"{name}.py": 'ORIGIN = "index"\n'}),
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 9.0\n{needs}",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    files[f"{info}/RECORD"] = "".join(f"{path},,\n" for path in (*files, f"{info}/RECORD"))
    with zipfile.ZipFile(folder / f"{name}-9.0-py3-none-any.whl", "w") as wheel:
        for path, text in files.items():
            wheel.writestr(path, text)


def add_conda_package(
    channel: Path, name: str, files: dict[str, str], *, has_sizes: bool = True, **fields: object
) -> None:
    record = {"name": name, "version": "1.0", "build": "0", "build_number": 0, "depends": []}
    record |= {"subdir": "noarch", "noarch": "generic", **fields}
    paths = [
        {"_path": path, "path_type": "hardlink", "size_in_bytes": len(text),
         "sha256": hashlib.sha256(text.encode()).hexdigest()}
        for path, text in files.items()
    ]  # fmt: skip
    for each in () if has_sizes else paths:
        del each["size_in_bytes"]
    info = {"info/index.json": record, "info/paths.json": {"paths_version": 1, "paths": paths}}
    archive = channel / f"noarch/{name}-1.0-{record['build']}.tar.bz2"
    archive.parent.mkdir(parents=True, exist_ok=True)
    with tarfile.open(archive, "w:bz2") as tar:
        for path, text in {**files, **{k: json.dumps(v) for k, v in info.items()}}.items():
            member = tarfile.TarInfo(path)
            member.size, member.mode = len(text), 0o755
            tar.addfile(member, io.BytesIO(text.encode()))
    index, data = archive.with_name("repodata.json"), archive.read_bytes()
    listed = json.loads(index.read_text())["packages"] if index.exists() else {}
    listed[archive.name] = {**record, "sha256": hashlib.sha256(data).hexdigest(), "size": len(data)}
    index.write_text(json.dumps({"info": {"subdir": "noarch"}, "packages": listed}))


_RENAMING_BACKEND = """
import os, pathlib, time, zipfile
INFO, WHEEL = f"{NAME}-1.0.dist-info", f"{NAME}-1.0-py3-none-any.whl"
METADATA = f"Metadata-Version: 2.1\\nName: {NAME}\\nVersion: 1.0\\n"

def prepare_metadata_for_build_wheel(directory, config_settings=None):
    pathlib.Path(directory, INFO).mkdir()
    pathlib.Path(directory, INFO, "METADATA").write_text(METADATA)
    return INFO

def build_wheel(directory, config_settings=None, metadata_directory=None):
    with zipfile.ZipFile(WHEEL, "w") as wheel:
        wheel.writestr(f"{NAME}.py", f"ORIGIN = 'source'; BUILT_AT = {time.time_ns()}")
        wheel.writestr(f"{INFO}/METADATA", METADATA)
        wheel.writestr(f"{INFO}/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any")
        wheel.writestr(f"{INFO}/RECORD", "".join(f"{each},,\\n" for each in wheel.namelist()))
    os.rename(WHEEL, os.path.join(directory, WHEEL))
    return WHEEL
"""


def renaming_package(name: str) -> dict[str, str]:
    """Return a source package that needs no tools, and renames its wheel as flash-attn does."""
    backend = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
    return {
        "pyproject.toml": pyproject(name, backend=backend),
        "backend.py": f"NAME = {name!r}{_RENAMING_BACKEND}",
    }
