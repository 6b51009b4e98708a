"""Lets boto3 trust the CAs of the host, as curl does. By itself, it knows only the public ones."""

from __future__ import annotations

import contextlib
import functools
import os
import re
from pathlib import Path
from typing import Final

import botocore.httpsession

from hostd.linux import libc

SYSTEM_BUNDLES: Final = ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt")
_CERTIFICATE: Final = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


def trusted_bundle(endpoint_url: str | None, chosen: str | None) -> str | None:
    """Return a client's ``verify``, or None if boto3 shall decide. Blocks.

    Args:
        chosen: boto3's own setting ``ca_bundle``. It wins, and so does ``REQUESTS_CA_BUNDLE``.
    """
    if chosen or os.environ.get("REQUESTS_CA_BUNDLE") or (endpoint_url or "").startswith("http:"):
        return None
    public = botocore.httpsession.get_cert_path(True)
    found: set[bytes] = set()
    for path in (public, *SYSTEM_BUNDLES, os.environ.get("SSL_CERT_FILE", "")):
        with contextlib.suppress(OSError):
            found.update(_CERTIFICATE.findall(Path(path).read_bytes()))
    return _file_with(b"\n".join(sorted(found)))


@functools.cache
def _file_with(content: bytes) -> str:
    """boto3 takes one path, and reads it for each connection. The file lasts until the exit."""
    fd = libc.memfd_create("hostd-ca")
    with open(fd, "wb", closefd=False) as file:
        file.write(content)
    return f"/proc/self/fd/{fd}"
