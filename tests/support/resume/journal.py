"""The results of the long suites, in a file that outlives the run which wrote it."""

import hashlib
import json
import os
from contextlib import suppress

from tests.support.resume.content import git

PATH = ".test-data/results.jsonl"
SETTING_PREFIXES = ("HOSTD_SIM_", "HOSTD_SOAK_", "HOSTD_STORY_", "HOSTD_TEST_")
"""These variables change what a test does, so a result counts only for the same values."""
NO_SETTINGS = ("HOSTD_TEST_CACHE", "HOSTD_TEST_STRICT")
HASH_LENGTH = 12


class Journal:
    """Each line is one outcome of one test on one content. Lines are only ever appended."""

    def __init__(self, root):
        self._path = root / PATH
        self._settings = {
            name: value
            for name, value in os.environ.items()
            if name.startswith(SETTING_PREFIXES) and name not in NO_SETTINGS
        }
        self._path.parent.mkdir(exist_ok=True)
        self._path.touch()

    def add(self, test, revision, outcome, **details):
        result = {"test": test, "revision": revision, "outcome": outcome, **details}
        with self._path.open("a") as file:
            # The line break comes first, to end a line that a killed run left unfinished.
            file.write("\n" + json.dumps({**result, "settings": self._settings}))

    def outcomes(self, content, commits=()):
        """Return the latest outcome of each test that ran on this content, or on these commits."""
        results = (
            each
            for each in self._read()
            if each["revision"] in commits
            or each.get("content") == content.digest_for(each["test"])
        )
        return {each["test"]: each["outcome"] for each in results}

    def last_verdicts(self):
        """Return whether each test passed or failed when it last ran to its end, on any content."""
        results = (each for each in self._read() if each["outcome"] in ("passed", "failed"))
        return {each["test"]: each["outcome"] for each in results}

    def latest_passes(self):
        """Return the result of each test's latest pass."""
        return {each["test"]: each for each in self._read() if each["outcome"] == "passed"}

    def _read(self):
        results = []
        for line in self._path.read_text().splitlines():
            with suppress(json.JSONDecodeError):
                results.append(json.loads(line))
        return [each for each in results if each["settings"] == self._settings]


def current_revision(root):
    """Return the commit, followed by a digest of the uncommitted changes if there are any."""
    commit = git(root, "rev-parse", "HEAD")[:HASH_LENGTH]
    changes = git(root, "diff", "--binary", "--no-ext-diff", "HEAD")
    for name in git(root, "ls-files", "-z", "--others", "--exclude-standard").split("\0"):
        if (root / name).is_file():
            changes += name + git(root, "hash-object", "--", name)
    if not changes:
        return commit
    return f"{commit}+{hashlib.sha256(os.fsencode(changes)).hexdigest()[:6]}"


def commits_since(root, first):
    """Return a commit, and the commits that HEAD has beyond it."""
    commit = git(root, "rev-parse", "--verify", f"{first}^{{commit}}").strip()
    later = git(root, "rev-list", f"{commit}..HEAD").split()
    return {each[:HASH_LENGTH] for each in (commit, *later)}
