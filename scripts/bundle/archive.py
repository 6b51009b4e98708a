"""The archive of a bundle: a plain tar file whose members are compressed each on its own.

    manifest             version, architecture and the oldest glibc, one NAME=VALUE a line
    runtime.tar.gz       Python, libraries and programs (``runtime.py``); its share/hostd/parts.txt
                         lists them with their versions
    program.tar.gz       hostd itself with its bytecode, unpacked over the runtime
    base-image.tar.zst   what ``debian_slim()`` is
    hostd.whl            hostd as a wheel

A host needs tar and gzip for it and nothing else. The wheel is last because a zip file is read from
its end, so the whole archive can be opened as that wheel. An upgrade reads the version in this way.
"""

from __future__ import annotations

import compileall
import hashlib
import io
import platform
import shutil
import tarfile
import tempfile
import zipfile
from pathlib import Path

from hostd.agent.functions.staging import MODULES, PACKAGES
from hostd.errors import NotFoundError
from hostd.peer import installer
from scripts.bundle.lock import GLIBC
from scripts.bundle.runtime import SITE_PACKAGES, compile_for_default_image, pack

RUNTIME, PROGRAM, BASE_IMAGE = "runtime.tar.gz", "program.tar.gz", "base-image.tar.zst"
HERE = Path(__file__).parent
ENTRY_POINTS = {"hostd": "hostd.daemon", "hostctl": "hostd.cli"}
_LAUNCHER = """\
#!/bin/sh
'''exec' "$(dirname "$(readlink -f "$0")")/python3" "$0" "$@"
' '''
# Above, sh starts the Python beside this file, wherever the bundle lies; Python sees a string.
import sys

from {module} import main

sys.exit(main())
"""


def write(directory: Path, *, runtime: Path, base_image: Path, wheel: bytes = b"") -> Path:
    """Write the archive of a wheel, or of this checkout, into a directory; returns its path."""
    wheel = wheel or installer.wheel()
    version = installer.version_of(zipfile.ZipFile(io.BytesIO(wheel)))
    facts = {"version": version, "architecture": platform.machine(), "glibc": GLIBC}
    path = directory / installer.archive_name(version)
    directory.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=directory, prefix=".unfinished-") as name:
        scratch = Path(name)
        (scratch / "manifest").write_text("".join(f"{k}={v}\n" for k, v in facts.items()))
        (scratch / "wheel").write_bytes(wheel)
        _install(scratch / "wheel", scratch / "tree")
        pack(scratch / "tree", scratch / PROGRAM)
        members = {
            "manifest": scratch / "manifest",
            RUNTIME: runtime,
            PROGRAM: scratch / PROGRAM,
            BASE_IMAGE: base_image,
            "hostd.whl": scratch / "wheel",
        }
        with tarfile.open(scratch / "archive", "w", format=tarfile.USTAR_FORMAT) as tar:
            for member, source in members.items():
                entry = tarfile.TarInfo(member)
                entry.size = source.stat().st_size
                with source.open("rb") as file:
                    tar.addfile(entry, file)
        (scratch / "archive").chmod(0o644)
        (scratch / "archive").replace(path)
    return path


def _install(wheel: Path, tree: Path) -> None:
    """Lay hostd out as pip would, with launchers that name no path."""
    with zipfile.ZipFile(wheel) as packed:
        packed.extractall(tree / SITE_PACKAGES)
    compileall.compile_dir(tree / SITE_PACKAGES, quiet=1, stripdir=str(tree))
    compile_for_default_image(tree, [f"hostd/{name}" for name in (*MODULES, *PACKAGES, "cli")])
    (tree / "bin").mkdir()
    for name, module in ENTRY_POINTS.items():
        (tree / "bin" / name).write_text(_LAUNCHER.format(module=module))
        (tree / "bin" / name).chmod(0o755)
    (tree / "share/hostd").mkdir(parents=True)
    shutil.copy(HERE / "relocate.py", tree / "share/hostd")


def write_install_script(directory: Path, *, url: str, version: str = installer.VERSION) -> Path:
    """Write the install.sh that knows a version's archives in a directory; returns its path.

    Raises:
        NotFoundError: there is none.
    """
    hashes = {}
    for path in sorted(directory.glob(installer.archive_name(version, architecture="*"))):
        with path.open("rb") as file:
            hashes[path.name] = hashlib.file_digest(file, "sha256").hexdigest()
    if not hashes:
        raise NotFoundError(f"{directory} has no archive of hostd {version}", hint="make bundle")
    script = directory / installer.SCRIPT
    script.write_text(installer.script_with(url=url, archives=hashes))
    return script
