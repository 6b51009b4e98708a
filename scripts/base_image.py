"""Write the base image as one file, for the bundle: ``python -m scripts.base_image OUT.tar.zst``.

Needs root and mmdebstrap. Packages come from where this machine's apt gets Debian's, else from
Debian's own archive; the file names neither this machine's mirror nor its passwords.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from hostd.build import base, base_archive
from hostd.config import BuildConfig
from hostd.errors import Error
from hostd.fs import CAS


def write_base_image(
    path: Path, *, mirror: str = "", line: Callable[[str], None] = lambda text: None
) -> None:
    """Make the base image with mmdebstrap and write it to a file.

    Args:
        mirror: as the setting ``build.mirror``.
        line: takes what mmdebstrap says.
    """
    site = base.read_site(BuildConfig(mirror=mirror))
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".making-", dir=path.parent) as name:
        work = Path(name).resolve()
        with contextlib.closing(CAS(work / "cas")) as cas:
            tree = asyncio.run(base.make_tree(site, scratch=work / "scratch", cas=cas, line=line))
            base_archive.write(tree, cas, path)


def main() -> None:
    """Run the command."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, metavar="OUT.tar.zst")
    parser.add_argument("--mirror", default="", help="as the setting build.mirror")
    arguments = parser.parse_args()

    def show(text: str) -> None:
        sys.stderr.write(f"{text}\n")

    try:
        write_base_image(arguments.out, mirror=arguments.mirror, line=show)
    except Error as error:
        sys.exit(f"error: {error.text}" + (f"\nhint: {error.hint}" if error.hint else ""))


if __name__ == "__main__":
    main()
