"""Write the base image as one file, for the bundle: ``python -m scripts.base_image OUT.tar.zst``.

Needs root. Packages come from where this machine's apt gets Debian's, else from
Debian's own archive; the file names neither this machine's mirror nor its passwords.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from hostd.build import base
from hostd.build.debian import base_archive
from hostd.config import BuildConfig, load
from hostd.errors import Error
from hostd.fs import CAS


def build_settings(mirror: str = "") -> BuildConfig:
    """Return the settings in variables such as ``HOSTD_BUILD_MIRROR``; the argument wins."""
    environ = {k: v for k, v in os.environ.items() if k.startswith("HOSTD_BUILD_")}
    flags = {"build.mirror": mirror or None}
    return load(flags=flags, environ=environ, path=Path(os.devnull)).build


def write_base_image(
    path: Path, *, mirror: str = "", line: Callable[[str], None] = lambda text: None
) -> None:
    """Make the base image with mmdebstrap and write it to a file.

    Args:
        mirror: as the setting ``build.mirror``.
        line: takes what mmdebstrap says.
    """
    config = build_settings(mirror)
    site, fallback = base.read_site(config), base.official_image_of(config)
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".making-", dir=path.parent) as name:
        work = Path(name).resolve()
        with contextlib.closing(CAS(work / "cas")) as cas:
            tree = asyncio.run(
                base.make_tree(
                    site, scratch=work / "scratch", cas=cas, line=line, fallback=fallback
                )
            )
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
