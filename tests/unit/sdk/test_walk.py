"""Images and jobs get the same entries of a directory as with 0.3.0, so cache keys stay valid."""

import json
import os
import random
import subprocess
import sys

import pytest

from tests.daemon_process import ROOT
from tests.releases import unpack_release

LIST = """
import json, os, sys
from hostd.sdk import source
try:
    from hostd.sdk.submission.job_directory import JobFiles
except ImportError:  # The release has it here.
    from hostd.sdk.job_directory import JobFiles
for top in sys.argv[1:]:
    os.chdir(top)
    said = []
    job = JobFiles([], said.append)
    job.add_directory(gitignore=False)
    lists = [sorted(job.entries())]
    for ignore in (None, ["**/a"], ["b", "!b/c"]):
        lists.append(source.directory(top, "/x", ignore))
        lists += [source.build_context(top, None, ignore, names) for names in (("*",), ("a", "b"))]
    print(json.dumps([sorted(said), *([each[:5] for each in one] for one in lists)]))
"""


def random_tree(place, chance):
    folders = [place / "top", place / "outside"]
    for each in folders:
        each.mkdir(parents=True)
    paths = [*folders, place / "absent"]
    for _ in range(25):
        path = chance.choice(folders) / chance.choice(["a", "b", "c", "a-b", ".venv"])
        if path in paths:
            continue
        kind = chance.choice(["directory"] * 3 + ["file"] * 3 + ["link", "link", "pipe"])
        if kind == "directory":
            path.mkdir(chance.choice([0o755, 0o700]))
            folders.append(path)
        elif kind == "file":
            path.touch(chance.choice([0o644, 0o4755]))
        elif kind == "link":
            target = chance.choice(paths)
            path.symlink_to(chance.choice([target, os.path.relpath(target, path.parent)]))
        else:
            os.mkfifo(path)
        paths.append(path)
    return folders[0]


@pytest.mark.slow
def test_random_trees_are_listed_as_by_the_release(tmp_path):
    tops = [random_tree(tmp_path / str(seed), random.Random(seed)) for seed in range(200)]

    def listed(code):
        command, env = [sys.executable, "-c", LIST, *tops], {"PYTHONPATH": str(code)}
        return map(json.loads, subprocess.check_output(command, cwd=code, env=env).splitlines())

    release = unpack_release("0.3.0", tmp_path / "release", "hostd")
    for top, ours, theirs in zip(tops, listed(ROOT), listed(release), strict=True):
        assert ours == theirs, top
