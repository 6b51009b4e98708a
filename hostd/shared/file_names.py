r"""The one spelling of file names in the API, whose texts must be UTF-8 while names are any bytes.

A byte that is not UTF-8 is spelled ``\xe9``, in lower case. A backslash that would be taken for the
beginning of such an escape is spelled ``\x5c``. All else stays as it is, so that nearly every name
is its own spelling, and no two names have the same one.

Standard library only and Python 3.9: the SDK imports this module on laptops and in containers.
Every container's start loads it, so it imports ``re`` only for the rare names that need it.
"""

from __future__ import annotations

_ESCAPE = rb"\\x(5c|[89a-f][0-9a-f])"
_QUOTED_BYTES = 80


def spell(path: bytes | str) -> str:
    """Return the spelling of a name or a path. A text is one that the operating system gave."""
    if isinstance(path, str):
        path = path.encode(errors="surrogateescape")
    if b"\\x" in path:
        import re  # noqa: PLC0415

        path = re.sub(_ESCAPE, rb"\\x5cx\1", path)
    return path.decode(errors="backslashreplace")


def quoted(path: bytes) -> str:
    """Return the beginning of a name from untrusted input, in quotes and safe for a terminal."""
    text = spell(path[:_QUOTED_BYTES]) + "…" * (len(path) > _QUOTED_BYTES)
    return "'" + "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text) + "'"


def unspell(path: str) -> bytes:
    """Return the bytes that a path stands for. A name that ``spell`` never gives stays as it is."""
    given = path.encode(errors="surrogateescape")
    if b"\\x" not in given:
        return given
    return b"/".join(map(_unspell_name, given.split(b"/")))


def _unspell_name(given: bytes) -> bytes:
    import re  # noqa: PLC0415

    name = re.sub(_ESCAPE, lambda found: bytes([int(found[1], 16)]), given)
    return name if spell(name).encode() == given else given


def can_spell(path: str) -> bool:
    """Return whether a local path has a spelling. On Windows, it may hold half a surrogate pair."""
    return path.isascii() or not any(
        "\ud800" <= each <= "\udc7f" or "\udd00" <= each <= "\udfff" for each in path
    )


def has_escapes(path: str) -> bool:
    """Return whether a path stands for other bytes than its own."""
    return "\\x" in path and unspell(path) != path.encode(errors="surrogateescape")


def as_spelled(argument: str) -> str:
    """Return the spelling of a path that a user gave, either as a listing shows it or as bytes."""
    if argument.isascii():
        return argument
    import re  # noqa: PLC0415

    names = argument.split("/")
    return "/".join(spell(name) if re.search("[\udc80-\udcff]", name) else name for name in names)
