"""Reading what a container changes while it writes; real overlays are in the tests of jobs."""

import time

from hostd.fs import CAS, Tree
from hostd.fs.changes import REWRITE_NS, ChangeReader


def test_a_half_rewritten_file_keeps_its_last_whole_content_for_a_moment(tmp_path):
    root, cas = tmp_path / "root", CAS(tmp_path / "cas")
    for name in ("work/mount", "other"):
        (root / name).mkdir(parents=True)
    reader = ChangeReader(root, root, kept=["/work"], dropped=["/work/mount"])

    def sizes(content, *, later_ns=0, is_last=False):
        (root / "work/checkpoint").write_bytes(content)
        changes = reader.read(cas, now_ns=time.time_ns() + later_ns, is_last=is_last)
        return {path: node.size for path, node in Tree(changes).walk() if path.count(b"/") > 1}

    assert sizes(bytes(9_000)) == {b"/work/checkpoint": 9_000}
    assert sizes(bytes(5_000), later_ns=-REWRITE_NS * 100) == {b"/work/checkpoint": 9_000}
    assert sizes(bytes(5_000), later_ns=REWRITE_NS * 2) == {b"/work/checkpoint": 5_000}
    assert sizes(b"", is_last=True) == {b"/work/checkpoint": 0}
