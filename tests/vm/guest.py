"""A stock Debian in qemu, with its own kernel and systemd, that runs one script.

The guest has an address and a default route, and reaches nothing. A directory of this machine is
its ``/share``. A script that ends with ``REBOOT`` is run again after a reboot; ``$BOOT`` counts
from 1. qemu emulates the processor, unless ``HOSTD_TEST_VM_ACCEL=kvm`` says that KVM works here.

An Arm guest has 16K pages, and the packages that install.sh would fetch for a clone. Its clock
counts instructions while it computes, so hostd's time limits see a processor of about 1 GHz.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests import debian
from tests.daemon_process import ROOT
from tests.kept import kept

REBOOT = 75
TIMEOUT_S = 7_200
restarted: set[subprocess.Popen[bytes]] = set()
"""These guests run again after a power cut, for a fixture that outlasts the test that cut it."""
KERNEL_OPTIONS = "root=/dev/vda rw net.ifnames=0 mitigations=off norandmaps quiet"
"""With random addresses, qemu would translate the code of each program anew at every start."""
PACKAGES = (
    *("linux-image-amd64", "systemd-sysv", "dbus", "udev", "python3", "sudo", "curl"),
    "nfs-kernel-server",
)
ARM_PACKAGES = (
    *("linux-image-arm64-16k", "systemd-sysv", "dbus", "udev", "ifupdown", "procps"),
    *("curl", "openssh-client", "apparmor"),
)
ARM_MODULES = ("virtio_pci", "virtio_blk", "ext4", "crc32c")
"""The initial RAM disk has only these, because one with most modules takes minutes to emulate."""
FILES = {
    "etc/hostname": "guest\n",
    "etc/hosts": "127.0.0.1 localhost guest\n",
    "etc/resolv.conf": "nameserver 10.0.2.3\n",
    "etc/network/interfaces.d/eth0": (
        "auto eth0\niface eth0 inet static\n address 10.0.2.15/24\n gateway 10.0.2.2\n"
    ),
    "etc/fstab": "/dev/vda / ext4 defaults 0 0\n",
    "usr/local/sbin/scenario": f"""\
udevadm settle
modprobe 9pnet_virtio
mount -t 9p -o trans=virtio,version=9p2000.L,msize=512000 share /share >/dev/console 2>&1 ||
    exec systemctl poweroff
echo >>/var/lib/boots
BOOT=$(wc -l </var/lib/boots) sh /share/scenario.sh 2>&1 </dev/null | cat >>/share/output
status=${{PIPESTATUS[0]}}
[ "$status" != {REBOOT} ] || exec systemctl reboot
echo "$status" >/share/status
exec systemctl poweroff
""",
    "etc/systemd/system/scenario.service": """\
[Unit]
After=multi-user.target
[Service]
User=root
ExecStart=/bin/bash /usr/local/sbin/scenario
""",
}


def _packages_for_a_clone() -> list[str]:
    """Ask install.sh, without its last line, what it installs on a system that has nothing."""
    functions = (ROOT / "install.sh").read_text().rstrip().rpartition("\n")[0]
    script = f"{functions}\nrunc_package() {{ echo runc; }}; packager=apt; wanted_packages"
    return subprocess.check_output(["sh"], input=script, text=True, timeout=60).split()


def _bootstrap_arm(root: Path, release: int, packages: Sequence[str]) -> None:
    settings = '"$1"/usr/share/initramfs-tools'
    hook = (
        f"mkdir -p {settings}/conf.d {settings}/modules.d;"
        f" echo MODULES=list >{settings}/conf.d/guest;"
        f" printf '%s\\n' {' '.join(ARM_MODULES)} >{settings}/modules.d/guest"
    )
    options = [f"--essential-hook={hook}"]
    debian.bootstrap(root, release, variant="apt", packages=packages, is_arm=True, options=options)


def guest(release: int, *, is_arm: bool = False) -> Path:
    """A directory with the disk, the kernel and the initial RAM disk of a release."""
    packages = (*ARM_PACKAGES, *_packages_for_a_clone()) if is_arm else PACKAGES

    def make(directory: Path) -> None:
        root = directory / "root"
        if is_arm:
            _bootstrap_arm(root, release, packages)
        else:
            debian.bootstrap(root, release, variant="important", packages=packages)
        for name, text in FILES.items():
            (root / name).write_text(text)
        (root / "share").mkdir()
        wanted = root / "etc/systemd/system/multi-user.target.wants/scenario.service"
        wanted.symlink_to("../scenario.service")
        for name in ("vmlinuz", "initrd.img"):
            shutil.copy(root / name, directory)
        disk = directory / "disk.img"
        subprocess.run(["mke2fs", "-q", "-t", "ext4", "-d", root, disk, "12G"], check=True)
        shutil.rmtree(root)

    return kept(f"guest-{release}{'-arm' if is_arm else ''}", (packages, FILES), make)


def _machine(*, is_arm: bool) -> list[str]:
    """Return qemu's program with the options that depend on the processor."""
    if is_arm:
        return [
            "qemu-system-aarch64", "-machine", "virt", "-cpu", debian.ARM_PROCESSOR,
            "-icount", "shift=0", "-append", f"{KERNEL_OPTIONS} console=ttyAMA0",
        ]  # fmt: skip
    is_kvm = os.environ.get("HOSTD_TEST_VM_ACCEL") == "kvm"
    return [
        "qemu-system-x86_64", "-accel", "kvm" if is_kvm else "tcg", "-smp", "2",
        "-cpu", "host" if is_kvm else "Nehalem", "-append", f"{KERNEL_OPTIONS} console=ttyS0",
    ]  # fmt: skip


@contextmanager
def booted(
    release: int, directory: Path, *options: str, network: str = "", is_arm: bool = False
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a guest with more options of qemu. Its disk in the directory lasts from boot to boot."""
    stock = guest(release, is_arm=is_arm)
    share, disk = directory / "share", directory / "disk.qcow2"
    create = ["qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", stock / "disk.img"]
    if not disk.exists():
        subprocess.run([*create, disk], check=True)
    command = [
        *_machine(is_arm=is_arm), "-m", "3G", "-nodefaults", "-display", "none",
        "-serial", f"file:{directory}/console.log", "-device", "virtio-rng-pci",
        "-kernel", stock / "vmlinuz", "-initrd", stock / "initrd.img",
        "-drive", f"file={disk},if=virtio,cache=unsafe",
        "-nic", f"user,model=virtio-net-pci,restrict=on{network}",
        "-virtfs", f"local,path={share},mount_tag=share,security_model=none", *options,
    ]  # fmt: skip
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as qemu:
        try:
            yield qemu
        finally:
            qemu.kill()


def run(release: int, directory: Path, *options: str, is_arm: bool = False) -> tuple[int, str]:
    """Run ``directory/share/scenario.sh`` as root, printing as it goes; its status and output."""
    share = directory / "share"
    (share / "output").touch()
    deadline = time.monotonic() + TIMEOUT_S
    with (
        booted(release, directory, *options, is_arm=is_arm) as qemu,
        (share / "output").open(errors="replace") as output,
    ):
        while qemu.poll() is None and time.monotonic() < deadline:
            time.sleep(1)
            print(output.read(), end="", flush=True)
    (directory / "disk.qcow2").unlink()
    console = (directory / "console.log").read_text(errors="replace")
    assert (share / "status").exists(), f"the script did not end:\n{console[-4000:]}"
    return int((share / "status").read_text()), (share / "output").read_text(errors="replace")
