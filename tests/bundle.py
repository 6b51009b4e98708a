"""Bundles of this checkout: its archive, and wheels that differ from it by their version only."""

from __future__ import annotations

import io
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from hostd import __version__
from hostd.installation import locks
from hostd.peer import installer
from scripts.bundle import archive, runtime
from tests.base_image import base_image_file
from tests.kept import kept
from tests.support.programs import micromamba

URL = "http://127.0.0.1:8000"
"""Where ``served`` serves, in the network of a machine of the tests."""


def write_bundle(directory: Path, *, wheel: bytes = b"") -> Path:
    """What make bundle writes, from a runtime and a base image that are made once per machine."""
    micromamba()
    sources = [
        (runtime.HERE / name).read_text()
        for name in ("runtime.py", "debian_programs.py", "relocate.py", "nft.sh")
    ]
    recipe = (sources, [each.read_text() for each in sorted(locks.HERE.glob("*.lock"))])
    made = kept("runtime", recipe, lambda into: runtime.make(into / archive.RUNTIME))
    path = archive.write(
        directory, runtime=made / archive.RUNTIME, base_image=base_image_file(), wheel=wheel
    )
    archive.write_install_script(directory, url=URL, version=path.name.split("-")[1])
    return path


@contextmanager
def served(directory: Path, machine) -> Iterator[None]:
    """Serve a directory at ``URL`` in a machine's network."""
    server = ("-m", "http.server", "--bind", "127.0.0.1", "--directory", directory, "8000")
    command = machine.in_network(sys.executable, *server)
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            wait = f"until curl -sfo /dev/null {URL}/install.sh; do sleep 0.05; done"
            machine.run(f"timeout 60 sh -c '{wait}'")
            yield
        finally:
            process.kill()


def bundle_of(version: str, texts: dict[str, tuple[str, str]] | None = None) -> bytes:
    """This checkout as another version.

    Args:
        version: for example ``9.9.9``.
        texts: the path of a file below ``hostd/``, to a text in it and what stands there instead.
    """
    changes = {f"hostd/{path}": change for path, change in (texts or {}).items()}
    changes["hostd/__init__.py"] = (f'"{__version__}"', f'"{version}"')
    made = io.BytesIO()
    with (
        zipfile.ZipFile(io.BytesIO(installer.wheel())) as ours,
        zipfile.ZipFile(made, "w", zipfile.ZIP_DEFLATED) as other,
    ):
        for name in ours.namelist():
            content = ours.read(name)
            if ".dist-info/" in name:
                content = content.replace(__version__.encode(), version.encode())
            elif name in changes:
                before, after = (text.encode() for text in changes[name])
                assert before in content, (name, before)
                content = content.replace(before, after)
            other.writestr(name.replace(f"-{__version__}.", f"-{version}."), content)
    return made.getvalue()
