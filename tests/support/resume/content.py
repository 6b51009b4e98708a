"""Says which files of the checkout a test's result depends on, and names their content.

Every test depends on all code, which is everything but prose and test modules. It also depends on
its own module, on the test modules that it imports, and on the pages that it or its helpers name.
"""

import hashlib
import os
import re
import subprocess
from pathlib import PurePosixPath

import pytest

PRODUCT = ("hostd/", "ui/", "install.sh", "pyproject.toml")
DURATIONS = "tests/durations.json"
"""This file only orders and selects tests, so a change of it voids no result."""
_IMPORT = re.compile(r"\b(tests(?:\.\w+)*)(?: import (\([^)]*\)|.*))?")
_READS_EVERY_PAGE = re.compile(r"""\*\.md|import.*\bmanual\b|(?:["/]|hostctl )manual\b""")


class Content:
    """The files of a checkout at one moment, whether they are committed or not."""

    def __init__(self, root):
        self._root = root
        self._inputs = {}
        self._digests = {}
        self.hashes = {}
        for entry in filter(None, git(root, "ls-files", "-z", "--stage").split("\0")):
            fields, _, path = entry.partition("\t")
            self.hashes[path] = fields.split()[1]
        listing = git(root, "ls-files", "-z", "--modified", "--others", "--exclude-standard")
        changed = sorted(filter(None, listing.split("\0")))
        for path in changed:
            self.hashes.pop(path, None)
        if present := [path for path in changed if (root / path).is_file()]:
            hashes = git(root, "hash-object", "--", *present).split()
            self.hashes.update(zip(present, hashes, strict=True))

    def product_digest(self):
        """Return a name for the product's code, without its tests and its prose."""
        return self._digest(
            path for path in self.hashes if path.startswith(PRODUCT) and _is_code(path)
        )

    def digest_for(self, test):
        """Return a name for all that a test depends on."""
        module = test.partition("::")[0]
        if module not in self._digests:
            self._digests[module] = self._digest(p for p in self.hashes if self.affects(p, module))
        return self._digests[module]

    def affects(self, path, test):
        """Return whether a change of this file could change the test's result."""
        module = test.partition("::")[0]
        if module not in self._inputs:
            self._inputs[module] = self._modules_and_pages_of(module)
        return path in self._inputs[module] or _is_code(path)

    def _modules_and_pages_of(self, module):
        texts = {}
        unread = [module, *(str(each / "conftest.py") for each in PurePosixPath(module).parents)]
        while unread:
            path = unread.pop()
            is_of_this_plugin = path.startswith("tests/support/resume/")
            if path not in texts and not is_of_this_plugin and (self._root / path).is_file():
                texts[path] = (self._root / path).read_text()
                unread += _imported_paths(texts[path])
        text = "\n".join(texts.values())
        pages = list(filter(_is_prose, self.hashes))
        if not _READS_EVERY_PAGE.search(text):
            names = set(re.findall(r"([\w-]+)\.md\b", text))
            if "}.md" in text:  # The page's name is filled in, so any quoted word may be one.
                names |= set(re.findall(r'([\w-]+)"', text))
            pages = [page for page in pages if PurePosixPath(page).stem in names]
        return {*texts, *pages}

    def _digest(self, paths):
        lines = "".join(f"{self.hashes[path]} {path}\0" for path in sorted(paths))
        return hashlib.sha256(os.fsencode(lines)).hexdigest()[:16]


def _imported_paths(text):
    for package, names in _IMPORT.findall(text):
        folder = package.replace(".", "/")
        yield f"{folder}.py"
        yield from (f"{folder}/{name}.py" for name in re.findall(r"\w+", names))


def _is_prose(path):
    return path.endswith(".md") or path.startswith("docs/")


def _is_code(path):
    is_test_module = path.rpartition("/")[2].startswith("test_") and not path.startswith(PRODUCT)
    return not _is_prose(path) and not is_test_module and path != DURATIONS


def git(root, *arguments):
    done = subprocess.run(["git", *arguments], cwd=root, capture_output=True, timeout=60)
    if done.returncode != 0:
        raise pytest.UsageError(
            f"The tests need a clone of the repository, but `git {' '.join(arguments)}` failed: "
            + os.fsdecode(done.stderr).strip()
        )
    return os.fsdecode(done.stdout)
