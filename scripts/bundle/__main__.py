"""``make bundle``: the archive for this machine's architecture, and a release's other files."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from hostd.errors import Error
from hostd.peer import installer
from scripts.bundle import archive, release_files, runtime


def main() -> int:
    """Write the files and say where they are."""
    parser = argparse.ArgumentParser(prog="make bundle", description=__doc__)
    parser.add_argument("--url", default="", help="address of the directory that will serve them")
    parser.add_argument("--to", type=Path, default=Path("dist"), help="where they go (dist)")
    parser.add_argument(
        "--script-only",
        action="store_true",
        help="only write the other files again, for the archives that are there",
    )
    options = parser.parse_args()
    if options.url and not options.url.startswith(("https://", "http://")):
        parser.error(f"the URL {options.url} begins with neither https:// nor http://")
    if os.geteuid() != 0 and not options.script_only:
        parser.error("making the base image needs root; run: sudo make bundle")
    try:
        if not options.script_only:
            print(_make_archive(options.to))
        print(archive.write_install_script(options.to, url=options.url))
        print(*release_files.write(options.to, url=options.url), sep="\n")
    except Error as error:
        print(f"error: {error}\nhint: {error.hint}", file=sys.stderr)
        return error.exit_status
    except subprocess.CalledProcessError as error:
        print(f"error: {error.cmd[0]} ended with {error.returncode}; see above", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    if options.url:
        script = f"{options.url.rstrip('/')}/{installer.SCRIPT}"
        print(f"once they are served, a host installs with: {installer.curl_for(script)} | sudo sh")
    else:
        print("install.sh looks for the archive beside itself; for curl | sh: make bundle URL=…")
    return 0


def _make_archive(directory: Path) -> Path:
    # /tmp may be in memory, and mounted without devices, which a Debian root needs.
    with tempfile.TemporaryDirectory(
        prefix="hostd-bundle-", dir=os.getenv("TMPDIR", "/var/tmp")
    ) as scratch:
        programs, image = Path(scratch, archive.RUNTIME), Path(scratch, archive.BASE_IMAGE)
        runtime.make(programs)
        subprocess.run([sys.executable, "-m", "scripts.base_image", image], check=True)
        return archive.write(directory, runtime=programs, base_image=image)


if __name__ == "__main__":
    sys.exit(main())
