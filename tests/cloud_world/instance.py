"""An instance of a fake cloud: a machine with systemd and an sshd that runs its user data.

Its image is this machine's own files under an overlay, without their services and without hostd.
The libraries that hostd needs are there, so that pip installs the wheel without a network.
"""

from __future__ import annotations

import subprocess
import sys
import sysconfig
import threading
import time
import venv
from collections.abc import Callable
from pathlib import Path

from hostd import __version__
from tests.kept import kept
from tests.machine import Machine

DISK_BYTES = 8 * 2**30
LIBRARIES = "opt/libraries"
_STOCK = f"""
rm -rf /etc/hostd /opt/hostd /etc/fstab /etc/systemd/system/* /usr/local/bin/hostd /usr/local/bin/hostctl
for unit in modules-load binfmt; do ln -s /dev/null /etc/systemd/system/systemd-$unit.service; done
getent passwd sshd >/dev/null || useradd --system --no-create-home sshd
mkdir -p /{LIBRARIES} /opt/hostd/versions /usr/local/sbin
printf '#!/bin/sh\\ntouch /powered-off\\n' >/usr/local/sbin/poweroff
chmod +x /usr/local/sbin/poweroff
"""


def sshd_packages() -> list[Path]:
    """What this machine lacks of an sshd, as tar files: installing one would start it here."""
    if Path("/usr/sbin/sshd").exists():
        return []

    def make(directory: Path) -> None:
        options = ("-o", f"Dir::Cache::archives={directory}", "-o", "APT::Sandbox::User=root")
        fetch = ("apt-get", "-qq", *options, "install", "--download-only")
        fetch += ("--no-install-recommends", "openssh-server")
        (directory / "partial").mkdir()
        if subprocess.run(fetch, capture_output=True, timeout=600, check=False).returncode:
            subprocess.run(["apt-get", "-qq", "update"], timeout=600, check=False)
            subprocess.run(fetch, timeout=600, check=True)
        for package in directory.glob("*.deb"):
            with package.with_suffix(".tar").open("wb") as tar:
                subprocess.run(["dpkg-deb", "--fsys-tarfile", package], stdout=tar, check=True)
            package.unlink()

    return sorted(kept("sshd", Path("/etc/os-release").read_text(), make).glob("*.tar"))


class Instance(Machine):
    """Boots in a thread of its own, and lives until it powers off or is ended."""

    def __init__(
        self,
        user_data: str,
        *,
        image: Path | None,
        on_disk: bool,
        plug: Callable[[Instance], None],
        on_power_off: Callable[[], None],
    ) -> None:
        """``image`` is what ``save`` kept of another one. ``plug`` gives it a network."""
        super().__init__(Path("/"))
        self._has_own_disk = on_disk
        self.root = self.top / "root"
        self.user_data = user_data
        self.sshd_at = 0.0
        """When its user data had run, by the wall clock."""
        self.has_powered_off = False
        self.failure: BaseException | None = None
        self._log = ""
        self._image = image
        self._ends = threading.Event()
        self._thread = threading.Thread(target=self._live, args=(plug, on_power_off))
        self._thread.start()

    @property
    def is_gone(self) -> bool:
        return not self._thread.is_alive()

    def end(self) -> None:
        """Pull the plug, and return when nothing is left of it."""
        self._ends.set()
        if threading.current_thread() is not self._thread:
            self._thread.join()

    def save(self, image: Path) -> None:
        """Keep its disk."""
        _run("cp", "-a", self.top / "files/upper", image)

    def log(self) -> str:
        """The end of what hostd and its switch have logged there."""
        if self.init and not self._log:
            return self.run("journalctl -u 'hostd*' -n 60 --no-pager -o cat", check=False).stdout
        return self._log

    def _live(self, plug: Callable[[Instance], None], on_power_off: Callable[[], None]) -> None:
        try:
            with self:
                plug(self)
                (self.root / "user-data").write_text(self.user_data)
                self.run("mv /user-data /run/user-data; sh /run/user-data")
                self.sshd_at = time.time()
                while not self._ends.wait(0.1) and not self.has_powered_off:
                    self.has_powered_off = (self.root / "powered-off").exists()
                self._log = self.log() or "(nothing)"
            if self.has_powered_off:
                on_power_off()
        except BaseException as error:  # noqa: BLE001  # The world raises it.
            self.failure = error

    def _mount(self) -> None:
        files = self.top / "files"
        for name in ("files", "root", "data"):
            (self.top / name).mkdir()
        # A file system of its own: an upper directory cannot lie in a lower one.
        if self._has_own_disk:
            _run("truncate", "-s", str(DISK_BYTES), self.top / "disk")
            _run("mkfs.ext4", "-q", self.top / "disk")
            _run("mount", "-o", "loop", self.top / "disk", files)
        else:
            _run("mount", "-t", "tmpfs", "tmpfs", files)
        if self._image is not None:
            _run("cp", "-a", self._image, files / "upper")
        for name in ("upper", "work"):
            (files / name).mkdir(mode=0o755, exist_ok=True)
        layers = f"lowerdir=/,upperdir={files}/upper,workdir={files}/work"
        _run("mount", "-t", "overlay", "overlay", "-o", layers, self.root)
        if self._image is None:
            self._make_stock_image()
        _run("mount", "-o", "bind,ro", sysconfig.get_path("purelib"), self.root / LIBRARIES)

    def _make_stock_image(self) -> None:
        # In a chroot, so that no link leads to this machine's own files.
        _run("chroot", self.root, "sh", "-euc", _STOCK)
        for package in sshd_packages():
            with package.open("rb") as tar:
                unpack = ("tar", "-x", "--keep-directory-symlink", "-f", "-")
                subprocess.run(["chroot", self.root, *unpack], stdin=tar, check=True, timeout=60)
        environment = self.root / "opt/hostd/versions" / __version__
        assert environment.resolve().is_relative_to(self.root), "/opt is a link"
        venv.create(environment, symlinks=True)
        site = "lib/python{}.{}/site-packages".format(*sys.version_info)
        (environment / site / "libraries.pth").write_text(f"/{LIBRARIES}\n")


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True, timeout=120)
