"""``make bundle``: the archive for this machine's architecture, and install.sh for all archives."""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from pathlib import Path

from hostd.errors import Error
from scripts.bundle import archive, runtime


def main() -> int:
    """Write the files and say where they are."""
    parser = argparse.ArgumentParser(prog="make bundle", description=__doc__)
    parser.add_argument("--url", default="", help="address of the directory that will serve them")
    parser.add_argument("--to", type=Path, default=Path("dist"), help="where they go (dist)")
    parser.add_argument(
        "--script-only",
        action="store_true",
        help="only write install.sh again, for the archives that are there",
    )
    options = parser.parse_args()
    if options.url and not options.url.startswith(("https://", "http://")):
        parser.error(f"the URL {options.url} begins with neither https:// nor http://")
    try:
        if not options.script_only:
            print(_make_archive(options.to))
        print(archive.write_install_script(options.to, url=options.url))
    except Error as error:
        print(f"error: {error}\nhint: {error.hint}", file=sys.stderr)
        return error.exit_status
    except subprocess.CalledProcessError as error:
        print(f"error: {error.cmd[0]} ended with {error.returncode}; see above", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    if not options.url:
        print("install.sh looks for the archive beside itself; for curl | sh: make bundle URL=…")
    return 0


def _make_archive(directory: Path) -> Path:
    with tempfile.TemporaryDirectory(prefix="hostd-bundle-") as scratch:
        programs, image = Path(scratch, archive.RUNTIME), Path(scratch, archive.BASE_IMAGE)
        runtime.make(programs)
        subprocess.run([sys.executable, "-m", "scripts.base_image", image], check=True)
        return archive.write(directory, runtime=programs, base_image=image)


if __name__ == "__main__":
    sys.exit(main())
