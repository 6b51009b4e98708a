"""Real clusters with small disks and a tiny image. Their copies are counted on the disks."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from blake3 import blake3

from tests.cluster.lab import Lab, wait_for
from tests.daemon_process import CACHE, ROOT

MIB = 2**20


class SmallLab(Lab):
    """Hosts are numbered from 1. ``disks`` gives some of them a file system of so many MiB."""

    def __init__(self, count, *, disks=(), settings=(), **options):
        super().__init__(count, **options)
        self.disks = dict(disks)
        self.work = Path(tempfile.mkdtemp(prefix="small-lab-", dir=CACHE))
        for host in self.hosts:
            host.settings.update(settings)

    def __enter__(self):
        try:
            self._connect()
            if self.etcd is not None:
                self.etcd.start()
            for number, mib in self.disks.items():
                self._make_disk(number, mib)
            self.hosts[0].start()
            if len(self.hosts) > 1:
                self.join_all()
            self.ctl("image", "import", self._busybox(), "--name", "box")
        except BaseException:
            self.__exit__()
            raise
        return self

    def _unmount_disks(self):
        for number in self.disks:
            subprocess.run(["umount", "-l", self.host(number).data_dir], check=False, timeout=60)
        shutil.rmtree(self.work, ignore_errors=True)

    def _make_disk(self, number, mib):
        image, place = self.work / f"disk-{number}", self.host(number).data_dir
        with image.open("wb") as file:
            file.truncate(mib * MIB)
        place.mkdir()
        subprocess.run(["mkfs.ext4", "-q", "-m", "0", "-b", "4096", image], check=True, timeout=60)
        subprocess.run(["mount", "-o", "loop", image, place], check=True, timeout=60)

    def _busybox(self):
        root = self.work / "box"
        for name in ("bin", "etc", "root", "tmp"):
            (root / name).mkdir(parents=True)
        shutil.copy(shutil.which("busybox"), root / "bin")
        for name in subprocess.check_output(["busybox", "--list"], text=True).split():
            if name != "busybox":
                (root / "bin" / name).symlink_to("busybox")
        return root

    def host(self, number):
        return self.hosts[number - 1]

    def id(self, number):
        return (self.host(number).data_dir / "host-id").read_text().strip()

    def api(self, method, path, body=None):
        host = next(each for each in self.hosts if each.is_running)
        return host.client().request(method, f"/api/v1{path}", body, timeout=180)

    def try_ctl(self, *words):
        """Run hostctl on the first running host, and return the completed process."""
        host = next(each for each in self.hosts if each.is_running)
        return host.hostctl(*map(str, words), cwd=self.work, timeout_s=600)

    def ctl(self, *words):
        done = self.try_ctl("-q", *words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def job(self, number, script, *options):
        """Submit a shell script to a host."""
        place = ("--no-files", "--image", "box", "--cpu", "0.1", "--host", self.id(number))
        return self.ctl("submit", *place, *options, "--", "sh", "-c", script)

    def data_set(self, name, sizes):
        """Write a directory with random files of these sizes."""
        (self.work / name).mkdir()
        for number, size in enumerate(sizes):
            (self.work / name / f"shard-{number:04}").write_bytes(os.urandom(size))
        return self.work / name

    def blob_path(self, number, content):
        digits = blake3(content).hexdigest()
        return self.host(number).data_dir / "cas/objects" / digits[:2] / digits[2:]

    def holders(self, content):
        """Return the running hosts on whose disks these bytes lie."""
        running = (number for number, host in enumerate(self.hosts, 1) if host.is_running)
        return [number for number in running if self.blob_path(number, content).exists()]

    def stored_bytes(self, number):
        return sum(e.stat().st_size for e in self.host(number).data_dir.glob("cas/objects/*/*"))

    def replace(self, number):
        """Let a host die with its disk, remove it, and let an empty one join in its place."""
        host, gone = self.host(number), self.id(number)
        host.kill9()
        sweep = ["sh", ROOT / "install.sh", "--quiet", "--sweep", host.run_dir]
        subprocess.run([*host.prefix, *sweep], check=True, timeout=120)
        shutil.rmtree(host.data_dir)
        wait_for("the removal", lambda: self.api("DELETE", f"/hosts/{gone}"))
        self.join(host)
        wait_for("all hosts are members", lambda: all(map(self.is_whole, self.hosts)))
