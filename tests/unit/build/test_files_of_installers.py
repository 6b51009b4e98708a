"""The search for passwords looks at the installers' new files, and at no other of a package."""

from hostd.build.passwords.removal import _new_files_of_installers
from hostd.fs import Tree, place, small_file

SITE = "/usr/lib/python3/site-packages"
SEARCHED = [
    "/app/requirements.txt",
    "/app/requirements/gpu.txt",
    "/app/changed/uv.lock",
    "/opt/src/tool/.git/config",
    f"{SITE}/private-1.dist-info/direct_url.json",
    "/app/node_modules/deep/er/direct_url.json",
]
PASSED_OVER = [
    "/app/train.py",
    "/etc/pip.conf",
    f"{SITE}/requirements.txt",
    f"{SITE}/private/examples/pyproject.toml",
    "/app/node_modules/left/package.json",
]


def tree_of(files):
    tree = Tree()
    for path, text in files.items():
        place(tree.root, path.encode(), small_file(text.encode()))
    return tree.root


def test_only_new_or_changed_files_of_installers_are_searched():
    below = tree_of({"/etc/pip.conf": "/etc/pip.conf", "/app/changed/uv.lock": "earlier"})
    root = tree_of({path: path for path in SEARCHED + PASSED_OVER})

    found = [node.inline.decode() for node in _new_files_of_installers(below, root)]

    assert sorted(found) == sorted(SEARCHED)
