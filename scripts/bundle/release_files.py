"""Writes the files that are published beside the archives of a release.

    hostd-VERSION-py3-none-any.whl   the wheel that the archives contain
    NOTICES.txt                      the licences and copyright notices of all their parts
    SOURCES.txt                      the offer of source code, and the exact version of each part
    SHA256SUMS                       the checksums, for ``sha256sum --check``

All are made from the archives' content, so they also cover an archive of another machine.
"""

from __future__ import annotations

import hashlib
import re
import tarfile
from collections import defaultdict
from collections.abc import Iterator
from email.parser import HeaderParser
from pathlib import Path
from typing import IO

import zstandard

from hostd.peer import installer
from scripts.bundle.archive import BASE_IMAGE, PROGRAM, RUNTIME
from scripts.bundle.runtime import PARTS

NOTICES, SOURCES, CHECKSUMS = "NOTICES.txt", "SOURCES.txt", "SHA256SUMS"
_DPKG_STATUS = "var/lib/dpkg/status"
_NOTICE = re.compile(
    r"(^share/licenses|\.dist-info/licenses|^usr/share/common-licenses)/"
    r"|/(copyright|[^/]*(LICEN[CS]E|COPYING|NOTICE)[^/]*)$"
)
_OFFER = """\
Source code of the parts of hostd {version}

hostd itself is under the Apache License, Version 2.0, and its wheel is its source code. Its
archives also contain other people's programs and libraries, of which some are under the GNU GPL,
the GNU LGPL, the MPL or the EPL. {notices} has their licences.

Whoever has published these archives offers to give any third party the complete corresponding
source code of those parts, for no more than the cost of copying and sending it. The offer holds
for three years after the archives were last distributed. Ask the publisher of {place}.

hostd changes the paths in some of these programs, and one default in Python's site.py. The
scripts that do so are in scripts/bundle of hostd's repository. You can also get each part's
source code from its distributor:

  debian        apt-get source SOURCE=VERSION, with the last word of the part's line
  conda-forge   info/recipe in the package names its source archive, and contains its patches
  pypi          pip download --no-deps --no-binary :all: NAME==VERSION
"""


def write(directory: Path, *, url: str, version: str = installer.VERSION) -> list[Path]:
    """Write the files for a version's archives and install.sh, and return their paths."""
    archives = sorted(directory.glob(installer.archive_name(version, architecture="*")))
    wheel = directory / f"hostd-{version}-py3-none-any.whl"
    with tarfile.open(archives[0]) as archive:
        wheel.write_bytes(_member(archive, "hostd.whl").read())
    place = url or "the place where you got this file"
    sources = [_OFFER.format(version=version, notices=NOTICES, place=place)]
    files_by_notice: defaultdict[str, set[str]] = defaultdict(set)
    files_by_notice[(installer.PACKAGE.parent / "LICENSE").read_text()].add("hostd")
    for path in archives:
        for part, name, text in _texts(path):
            if name == PARTS:
                sources.append(f"The runtime in {path.name}:\n\n{text}")
            elif name == _DPKG_STATUS:
                sources.append(f"The base image in {path.name}:\n\n{_debian_parts(text)}")
            else:
                files_by_notice[text].add(f"{part}: {name}")
    (directory / SOURCES).write_text("\n".join(sources), encoding="utf-8")
    with (directory / NOTICES).open("w", encoding="utf-8") as notices:
        for text, names in files_by_notice.items():
            notices.write("\n".join(["=" * 100, *sorted(names), "-" * 100, text, ""]))
    written = [wheel, directory / NOTICES, directory / SOURCES]
    with (directory / CHECKSUMS).open("w") as checksums:
        for path in (*archives, directory / installer.SCRIPT, *written):
            with path.open("rb") as file:
                checksums.write(f"{hashlib.file_digest(file, 'sha256').hexdigest()}  {path.name}\n")
    return [*written, directory / CHECKSUMS]


def _texts(path: Path) -> Iterator[tuple[str, str, str]]:
    """Yield the part, name and text of each notice and each list of packages in an archive."""
    with tarfile.open(path) as archive:
        for part in (PROGRAM, RUNTIME, BASE_IMAGE):
            stream = _member(archive, part)
            if part == BASE_IMAGE:
                stream = zstandard.ZstdDecompressor().stream_reader(stream)
            with tarfile.open(fileobj=stream, mode="r|*") as files:
                for entry in files:
                    name = entry.name.removeprefix("./")
                    if entry.isfile() and (name in (PARTS, _DPKG_STATUS) or _NOTICE.search(name)):
                        yield part, name, _member(files, entry).read().decode(errors="replace")


def _member(archive: tarfile.TarFile, entry: str | tarfile.TarInfo) -> IO[bytes]:
    file = archive.extractfile(entry)
    assert file is not None, "only regular files are asked for"
    return file


def _debian_parts(status: str) -> str:
    """Return a line for each package in dpkg's database, as the runtime's list has them."""
    lines = []
    for stanza in status.strip().split("\n\n"):
        fields = HeaderParser().parsestr(stanza)
        name, version = fields["Package"], fields["Version"]
        # dpkg names the source, and its version in parentheses, only where they differ.
        source, _, source_version = fields.get("Source", name).partition(" ")
        lines.append(f"debian {name} {version} {source}={source_version.strip('()') or version}\n")
    return "".join(lines)
