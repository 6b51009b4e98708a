"""Compares the names of packages, and finds those that a lock takes from a Python index."""

from __future__ import annotations

import re


def normalized(name: str) -> str:
    """Return the form in which names of projects and extras are compared (PEP 503 and 685)."""
    # The import of packaging.utils would slow each submission of a project (ADR 6).
    return re.sub(r"[-_.]+", "-", name.strip()).lower()


def names_from_index(file_name: str, text: str) -> set[str]:
    """Return those names for the text of a lock of uv, Poetry or pixi."""
    packages = re.findall(r'(?ms)^\[\[package]]\nname = "(.+?)"(.*?)(?=^\[\[package]]|\Z)', text)
    if file_name == "pixi.lock":
        names = re.findall(r"(?m)^- pypi: (?:http\S+|\S+\.whl)\n  name: (\S+)", text)
    elif file_name == "poetry.lock":
        names = [name for name, rest in packages if not re.search('(?m)^type = "(?!legacy)', rest)]
    else:
        names = [name for name, rest in packages if "\nsource = { registry" in rest]
    return set(map(normalized, names))
