"""What apt finds in the base image: Debian's public archive as its source, and lists for it.

Neither says which mirror the image was made from. A build step gets its site's sources in place of
the image's (``site.py``) for as long as nobody has changed those.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path

from blake3 import blake3

from hostd.build.aptsources import AptSource

EMPTY_SOURCES = b"# Empty: builds use the package sources of their site.\n"
"""/etc/apt/sources.list of a stored base image that has no package sources of its own."""
LISTS = "var/lib/apt/lists"
LISTS_MARK = "from-base-image"
"""A file among the lists. ``apt-get update`` deletes it, as it does all that it did not fetch."""

WRAPPER = f"""\
#!/bin/sh
# Lets apt install without an update. The lists of the base image may be older than the archive, or
# belong to another mirror, so current ones are fetched for this command and are not kept.
apt=/usr/bin/${{0##*/}}
case " $* " in
*" install "* | *" reinstall "* | *" satisfy "* | *" download "* | *[-\\ ]"upgrade "*) ;;
*) exec "$apt" "$@" ;;
esac
if [ ! -e /{LISTS}/{LISTS_MARK} ] && ls /{LISTS}/*Packages* >/dev/null 2>&1; then
    exec "$apt" "$@"
fi
lists=$(mktemp -d) || exec "$apt" "$@"
trap 'rm -rf "$lists"' EXIT
chmod 755 "$lists"
if /usr/bin/apt-get -qq -o Dir::State::lists="$lists" --error-on=any update </dev/null; then
    set -- -o Dir::State::lists="$lists" "$@"
fi
"$apt" "$@"
""".encode()  # noqa: S608 - no SQL
"""``apt-get`` and ``apt`` in /usr/local/bin."""

_LIST_NAME = re.compile(r".*_dists_([^_]+)_(InRelease|main_binary-[^_]+_Packages(?:\.\w+)?)")


def source_list(sources: Sequence[AptSource]) -> bytes:
    """/etc/apt/sources.list of the base image; its first line tells whether the rest is changed."""
    lines = "".join(f"{source.line(())}\n" for source in sources).encode()
    return _heading(lines) + b"\n" + lines


def is_unchanged(content: bytes) -> bool:
    """Whether an image's /etc/apt/sources.list is still that of a base image."""
    heading, _, lines = content.partition(b"\n")
    return content == EMPTY_SOURCES or heading == _heading(lines)


def _heading(lines: bytes) -> bytes:
    mark = blake3(lines).hexdigest()[:8]
    return (
        f"# Until this file is changed ({mark}), builds use their site's mirror instead.".encode()
    )


def copy_lists(fetched: Path, lists: Path, public: Sequence[AptSource]) -> None:
    """Put the lists that apt fetched from a mirror under the names of the public archive's.

    Lists of an archive that is no copy of Debian's are left out: they are the site's own.
    """
    uris = {source.suite: source.uri for source in public}
    lists.mkdir(parents=True, exist_ok=True)
    for release in sorted(fetched.glob("*_InRelease")):
        if b"\nOrigin: Debian\n" not in release.read_bytes():
            continue
        prefix = release.name.removesuffix("InRelease")
        for path in sorted(fetched.iterdir()):
            named = _LIST_NAME.fullmatch(path.name)
            if named and named[1] in uris and path.name.startswith(prefix):
                archive = uris[named[1]].partition("://")[2].strip("/").replace("/", "_")
                target = lists / f"{archive}_dists_{named[1]}_{named[2]}"
                target.write_bytes(path.read_bytes())
                target.chmod(0o644)
    (lists / LISTS_MARK).touch()
    (lists / LISTS_MARK).chmod(0o644)
