"""Fits an unpacked bundle to its host: ``bin/python3 share/hostd/relocate.py PREFIX``.

Libraries and programs that name their own location get PREFIX in place of a long placeholder, and
OpenSSL gets the host's certificate authorities. install.sh runs it with the bundle's own Python.
"""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path

PLACEHOLDER = "/opt/hostd/" + "_placeholder" * 18
"""Only root can make this directory, and no real prefix needs to be longer."""
LIST = "share/hostd/relocations"
"""The files that have the placeholder, one a line."""
CA_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
)
"""Of Debian, Red Hat and SUSE. A host without any gets Mozilla's, which the bundle has."""


def relocated(data: bytes, prefix: bytes) -> bytes:
    """A file's content with the prefix in it; in a binary every string keeps its place."""
    placeholder = PLACEHOLDER.encode()
    if b"\0" not in data:
        return data.replace(placeholder, prefix)
    return re.sub(
        re.escape(placeholder) + rb"[^\0]*",
        lambda found: found[0].replace(placeholder, prefix).ljust(len(found[0]), b"\0"),
        data,
    )


def main(tree: Path, prefix: bytes) -> None:
    """Change the files of a tree that will lie at ``prefix``."""
    if len(prefix) > len(PLACEHOLDER) or b":" in prefix:
        sys.exit(f"error: {os.fsdecode(prefix)} has a colon or over {len(PLACEHOLDER)} characters")
    for name in (tree / LIST).read_text().splitlines():
        # By a new file: this process may have the old one mapped.
        path, new = tree / name, tree / f"{name}.new"
        new.write_bytes(relocated(path.read_bytes(), prefix))
        new.chmod(path.stat().st_mode)
        new.replace(path)
    if own := next(filter(os.path.exists, CA_BUNDLES), None):
        (tree / "ssl/cert.pem").unlink()
        (tree / "ssl/cert.pem").symlink_to(own)


if __name__ == "__main__":
    main(Path(sys.prefix), os.fsencode(sys.argv[1]))
