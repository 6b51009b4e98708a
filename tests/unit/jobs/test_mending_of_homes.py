"""Where ``job open`` puts changes in a job's home, and what others get of that home."""

import stat

import pytest

from hostd.fs.tree import Node, Tree, directory, split
from hostd.jobs.mending import Places, only_below, sort_changes, with_node


def layer(*paths):
    root = directory()
    for path in paths:
        root = with_node(root, split(path.encode()), Node(mode=stat.S_IFREG | 0o644), None)
    return root


@pytest.mark.parametrize("home", ["/root", "/home/ada"])
@pytest.mark.parametrize(
    ("path", "is_code"),
    [
        (".cache/run/last.pt", False),
        (".cache/run/new.pt", False),
        ("renamed.pt", False),
        ("conda/history", False),
        ("conda/lib/package/data.json", True),
        (".local/lib/package/data.json", True),
        ("job/train.py", True),
    ],
)
def test_data_in_the_home_stays_with_the_task_and_packages_become_code(home, path, is_code):
    written = layer(f"{home}/.cache/run/last.pt", f"{home}/conda/history")
    image = Tree(layer(f"{home}/conda/lib/python"))
    places = Places(f"{home}/job".encode(), b"/run/out", 0, 0, home=home.encode(), image=image)
    mend = sort_changes(layer(f"{home}/{path}"), layer(f"{home}/job/train.py"), written, places)
    assert (mend.code is not None, mend.files is None) == (is_code, is_code)


def test_others_get_only_the_results():
    written = layer("/root/job/a", "/root/private", "/run/out/b")
    shown = Tree(only_below(written, [b"/root/job", b"/run/out"]))
    assert list(shown.lookup(b"/root").children) == [b"job"]
    assert shown.lookup(b"/run/out/b") is not None
