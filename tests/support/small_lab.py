"""Real clusters with small disks and a tiny image. Their copies are counted on the disks."""

import asyncio
import contextlib
import fcntl
import os
import shutil
import struct
import subprocess
import tempfile
from pathlib import Path

import psutil
from blake3 import blake3

from hostd.runtime.volumes.live.attached import dismantle
from hostd.runtime.volumes.live.nfs_client import NFSClient
from hostd.runtime.volumes.live.nfs_server import NFSServer
from tests.cluster.lab import Lab, give_base_image, wait_for
from tests.daemon_process import CACHE, ROOT
from tests.support.nfs_trials import pids_of
from tests.support.programs import require

MIB = 2**20
EXT4_IOC_SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, 2


def busybox_root(root):
    """Write the files of a tiny image into a new directory, and return that."""
    for name in ("bin", "etc", "root", "tmp"):
        (root / name).mkdir(parents=True)
    shutil.copy(require("busybox"), root / "bin")
    for name in subprocess.check_output(["busybox", "--list"], text=True).split():
        if name != "busybox":
            (root / "bin" / name).symlink_to("busybox")
    return root


class SmallLab(Lab):
    """Hosts are numbered from 1. ``disks`` gives some of them a file system of so many MiB."""

    def __init__(self, count, *, disks=(), settings=(), has_base_image=False, **options):
        super().__init__(count, **options)
        self.disks = dict(disks)
        self._has_base_image = has_base_image
        self._orphans = {}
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
            if self._has_base_image:  # Its files are hard links, so host 1 can have no own disk.
                asyncio.run(give_base_image(self.hosts[0].data_dir))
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
        return busybox_root(self.work / "box")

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

    @contextlib.contextmanager
    def full_disk(self, number):
        """Let another program take all but the last 4 MiB of a host's disk."""
        filler = self.host(number).data_dir / "filler"
        size = shutil.disk_usage(filler.parent).free - 4 * MIB
        subprocess.run(["fallocate", "-l", str(size), filler], check=True, timeout=60)
        try:
            yield
        finally:
            filler.unlink()

    @contextlib.contextmanager
    def switched_off(self, number, *, is_power_cut=True):
        try:
            self._kill_machine(number, is_power_cut=is_power_cut)
            yield
        finally:
            self.host(number).start()

    def kill_daemon(self, number):
        """Kill the daemon alone. ``switched_off`` still finds the processes that it has left."""
        self._orphans[number] = psutil.Process(self.host(number).process.pid).children()
        self.host(number).kill9()

    def _kill_machine(self, number, *, is_power_cut=True):
        """Kill all that a host runs. At a power cut, its disk forgets what was not synced."""
        host = self.host(number)
        if host.is_running:
            daemon = psutil.Process(host.process.pid)
            daemon.suspend()  # It must not see its disk's errors, nor the ends of its containers.
            tops = daemon.children()
        else:
            tops = [each for each in self._orphans.pop(number) if each.is_running()]
        if is_power_cut:
            fd = os.open(host.data_dir, os.O_RDONLY)
            fcntl.ioctl(fd, EXT4_IOC_SHUTDOWN, struct.pack("I", WITHOUT_FLUSH))
            os.close(fd)
        for each in _with_descendants(tops):
            with contextlib.suppress(psutil.Error):
                each.kill()
        _end_nfs(host)
        host.kill9()
        _remove_leftovers(host)
        shutil.rmtree(host.run_dir, ignore_errors=True)
        host.run_dir.mkdir()
        if is_power_cut:
            self._mount_again(number)

    def _mount_again(self, number):
        """Use a new loop device, since other tests' mount namespaces may still hold the old one."""
        place, image = self.host(number).data_dir, self.work / f"disk-{number}"
        subprocess.run(["umount", "-l", place], check=True, timeout=60)
        device = subprocess.check_output(["losetup", "--find", "--show", image], text=True).strip()
        try:
            subprocess.run(["mount", device, place], check=True, timeout=60)
        finally:
            subprocess.run(["losetup", "--detach", device], check=True, timeout=60)  # At umount.

    def replace(self, number):
        """Let a host die with its disk, remove it, and let an empty one join in its place."""
        host, gone = self.host(number), self.id(number)
        host.kill9()
        _remove_leftovers(host)
        shutil.rmtree(host.data_dir)
        wait_for("the removal", lambda: self.api("DELETE", f"/hosts/{gone}"))
        self.join(host)
        wait_for("all hosts are members", lambda: all(map(self.is_whole, self.hosts)))


def _with_descendants(processes):
    found = list(processes)
    for each in processes:
        with contextlib.suppress(psutil.Error):
            found += each.children(recursive=True)
    return found


def _end_nfs(host):
    """End a killed host's NFS servers and mounts, which the kernel that all hosts share would keep."""
    for path in host.run_dir.glob("live-servers/*"):
        NFSServer(path).stop()
    for client in map(NFSClient, host.run_dir.glob("live-mounts/*")):
        if client.orders:
            client.refuse()
            wait_for("its killed relay", lambda client=client: not pids_of(client))
            client.keep_relay()
            dismantle(client)


def _remove_leftovers(host):
    """End the containers, mounts and helpers of a killed daemon, as its machine's end would."""
    sweep = ["sh", ROOT / "install.sh", "--quiet", "--sweep", host.run_dir]
    subprocess.run([*host.prefix, *sweep], check=True, timeout=120)
    # An earlier daemon's shim is no child of the last daemon, but it writes to the same log.
    for process in psutil.process_iter():
        with contextlib.suppress(OSError, psutil.Error):
            if os.readlink(f"/proc/{process.pid}/fd/2") == str(host.log_path):
                process.kill()
