"""An NFS client may keep a lease on a file that it has closed, together with unwritten data."""

import subprocess
import sys
from contextlib import closing

from hostd.fs import CAS, ImageStore
from hostd.fs.saving.directory_saver import DirectorySaver
from hostd.fs.versions.patching import view_of

HOLDER = """
import fcntl, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
with open(sys.argv[1], "w") as file:
    fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    print(flush=True)
    signal.sigtimedwait([signal.SIGIO], 60)
    file.write("cached")
"""


def test_the_save_of_a_live_volume_waits_for_the_holder_of_a_lease(tmp_path):
    (files := tmp_path / "files").mkdir()
    command = [sys.executable, "-c", HOLDER, files / "table"]
    with (
        closing(CAS(tmp_path / "cas")) as cas,
        subprocess.Popen(command, stdout=subprocess.PIPE) as holder,
    ):
        holder.stdout.readline()
        images = ImageStore(cas, tmp_path / "images")
        saver = DirectorySaver(images, files, saved=None, cache_file=tmp_path / "c", volume="vo-1")
        assert view_of(images, saver.save()).tree.lookup(b"/table").inline == b"cached"
