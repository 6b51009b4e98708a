"""A site's pip settings as variables of uv, which reads none of pip's."""

from __future__ import annotations

import configparser
import os
from collections.abc import Mapping
from urllib.parse import unquote, urlsplit

_UV_FOR_PIP = {
    "index-url": ("UV_INDEX_URL", " "),
    "extra-index-url": ("UV_EXTRA_INDEX_URL", " "),
    "find-links": ("UV_FIND_LINKS", ","),
    "trusted-host": ("UV_INSECURE_HOST", " "),
}
"""For an option of pip: uv's variable, and what stands between its values."""


def uv_variables(env: Mapping[str, str], pip_conf: configparser.RawConfigParser) -> dict[str, str]:
    """pip's places of packages as uv's variables, unless it has an index."""
    if env.keys() & {"UV_INDEX_URL", "UV_DEFAULT_INDEX"}:
        return {}
    options = {
        name.replace("_", "-"): value
        for section in ("global", "install")
        if pip_conf.has_section(section)
        for name, value in pip_conf.items(section)
    }
    options |= {k[4:].lower().replace("_", "-"): v for k, v in env.items() if k.startswith("PIP_")}
    found = {}
    for option, (variable, separator) in _UV_FOR_PIP.items():
        # pip passes over a local place that is not there; uv fails.
        words = [word for word in options.get(option, "").split() if not _is_absent(word)]
        if words:
            found[variable] = separator.join(words)
    if "UV_EXTRA_INDEX_URL" in found:
        # As pip chooses. By itself uv takes a package only from the first index that has it.
        found["UV_INDEX_STRATEGY"] = "unsafe-best-match"
    return found


def _is_absent(location: str) -> bool:
    path = unquote(urlsplit(location).path) if location.startswith("file:") else location
    return path.startswith("/") and not os.path.isdir(path)
