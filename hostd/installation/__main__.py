"""The commands that install.sh runs.

runtime DIRECTORY       installs the locked runtime below the directory, and prints its prefix
libraries               installs the locked libraries for this Python
conda PREFIX SPEC...    installs other packages of conda-forge
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from hostd.installation import conda, libraries, locks


def main(command: str, *arguments: str) -> None:
    """Run one command."""
    if command == "runtime":
        sys.stdout.write(f"{conda.locked_runtime(Path(arguments[0]))}\n")
    elif command == "libraries":
        libraries.install_locked(locks.python_pins())
    elif command == "conda":
        conda.install(Path(arguments[0]), arguments[1:])
    else:
        sys.exit(__doc__)


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except subprocess.CalledProcessError:
        sys.exit(1)  # The program has printed its reason, and install.sh adds the hint.
    except (subprocess.TimeoutExpired, OSError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
