"""Replaces the locales that an SSH client asks for and the image lacks.

The ssh of macOS, Debian and Ubuntu sends the laptop's LANG and LC_*, but most images have only
C.UTF-8. With a missing locale, programs print warnings and fall back to ASCII.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Mapping

FALLBACK = "C.UTF-8"
LISTING_TIMEOUT_S = 10
_VARIABLE = (
    "LANG|LC_(ALL|CTYPE|NUMERIC|TIME|COLLATE|MONETARY|MESSAGES|PAPER|NAME|ADDRESS|TELEPHONE"
    "|MEASUREMENT|IDENTIFICATION)"
)
"""Other names, such as iTerm's LC_TERMINAL, do not hold a locale."""


def with_usable_locales(sent: Mapping[str, str], container: Mapping[str, str]) -> dict[str, str]:
    """Return the client's variables, with a UTF-8 locale of the image for each that it lacks."""
    variables = dict(sent)
    if names := [name for name in sent if re.fullmatch(_VARIABLE, name)]:
        listed = _installed(container)
        installed = {"C", "POSIX", *map(_normalized, listed)}
        in_utf8 = {each for each in installed if each.endswith(".utf8")}
        choices = (container.get("LANG", ""), FALLBACK, *listed)
        substitute = next((each for each in choices if _normalized(each) in in_utf8), "C")
        for name in names:
            if not sent[name]:
                del variables[name]
            elif _normalized(sent[name]) not in installed:
                variables[name] = substitute
    return variables


def _installed(container: Mapping[str, str]) -> list[str]:
    """Ask the image's own program, because this server runs on the host's C library."""
    try:
        done = subprocess.run(
            ["locale", "-a"],
            env=container,
            input=b"",
            capture_output=True,
            timeout=LISTING_TIMEOUT_S,
            check=True,
        )
    except OSError, subprocess.SubprocessError:
        return [FALLBACK]  # Images with musl lack the program, and musl has this locale built in.
    return done.stdout.decode(errors="replace").split()


def _normalized(locale: str) -> str:
    """Spell the character set as glibc lists it: en_GB.UTF-8 becomes en_GB.utf8."""
    return re.sub(r"\.[^@]*", lambda found: found[0].lower().replace("-", ""), locale)
