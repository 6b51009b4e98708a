"""Fresh machines as a lab has them: a stock Debian with a clone of hostd, and nothing else of ours.

Each has a network of its own, from which slirp4netns lets it download packages.
"""

import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path

from hostd.build import site
from tests import debian
from tests.base_image import site_of_this_machine
from tests.daemon_process import ROOT
from tests.kept import kept
from tests.machine import BARE_PACKAGES, Machine
from tests.support.programs import require

PACKAGES = (*BARE_PACKAGES, "ca-certificates", "git", "make", "sudo", "python3", "openssh-client")
CLONE = "/srv/hostd"
STEP_TIMEOUT_S = 3_600
LOOP_DEVICES = """mknod /dev/loop-control c 10 237
for number in $(seq 0 255); do mknod /dev/loop$number b 7 $number; done"""
"""A real machine has these, and systemd-nspawn leaves them out."""


def stock_debian(release):
    def make(directory):
        debian.bootstrap(directory / "root", release, variant="minbase", packages=PACKAGES)

    return kept(f"stock-debian-{release}", PACKAGES, make) / "root"


@contextmanager
def lab_machine(release, *, subnet="10.0.2", commit="HEAD"):
    """Yield a machine with a clone of the commit. Its own address ends in 100."""
    slirp = [require("slirp4netns"), "--configure", "--disable-host-loopback", "--mtu=65520"]
    with Machine(stock_debian(release), on_disk=True, timeout_s=STEP_TIMEOUT_S) as machine:
        slirp += [f"--cidr={subnet}.0/24", str(machine.init), "uplink"]
        with subprocess.Popen(slirp, stdout=subprocess.DEVNULL) as uplink:
            try:
                root = Path(f"/proc/{machine.init}/root")
                machine.run(f"rm -f /etc/resolv.conf; echo nameserver {subnet}.3 >/etc/resolv.conf")
                machine.run('echo "127.0.0.1 localhost $(uname -n)" >/etc/hosts')
                machine.run(
                    "timeout 60 sh -c 'until grep uplink /proc/net/route; do sleep 1; done'"
                )
                machine.run(LOOP_DEVICES)
                _copy_site_settings(root)
                machine.run("update-ca-certificates")
                clone(commit, machine.top / CLONE.lstrip("/"))
                yield machine
            finally:
                uplink.kill()


def _copy_site_settings(root):
    """Give the machine this one's certificate authorities, package index and options for apt."""
    settings = site_of_this_machine()
    trusted = settings.files.get(site.CA_FILE, b"")
    (root / "usr/local/share/ca-certificates/site.crt").write_bytes(trusted)
    options = [f'{k} "{v}";\n' for k, v in settings.apt_options if site.SITE_DIR not in v]
    (root / "etc/apt/apt.conf.d/90site").write_text("".join(options))
    pip = "[global]\ncert = /etc/ssl/certs/ca-certificates.crt\n"
    if index := settings.env.get("UV_INDEX_URL"):
        pip += f"index-url = {index}\n"
    (root / "etc/pip.conf").write_text(pip)


def clone(commit, target):
    """Make a clone of this checkout at a commit, which needs no other repository."""
    revision = subprocess.check_output(["git", "rev-parse", commit], cwd=ROOT, text=True).strip()
    # This checkout may borrow its objects from a repository that the machine cannot see.
    options = ("-q", "--no-checkout", "--no-hardlinks", "--dissociate")
    subprocess.run(["git", "clone", *options, ROOT, target], check=True)
    subprocess.run(["git", "checkout", "-q", revision], cwd=target, check=True)


def build_package(machine, name, *fields, files=None):
    """Write ``/srv/packages/NAME.deb``, a stand-in with these control fields and files."""
    top = Path(f"/proc/{machine.init}/root/srv/packages/{name}")
    control = [f"Package: {name}", "Version: 99", "Architecture: all", "Maintainer: nobody"]
    control += [*fields, "Description: a stand-in", ""]
    for path, content in {"DEBIAN/control": "\n".join(control), **(files or {})}.items():
        (top / path).parent.mkdir(parents=True, exist_ok=True)
        (top / path).write_bytes(content.encode() if isinstance(content, str) else content)
        (top / path).chmod(0o755)
    machine.run(f"dpkg-deb -Znone --build /srv/packages/{name}")


def install_dockers_packages(machine):
    """Install packages that bring runc and conflict with Debian's, as Docker's own do."""
    relations = [f"{kind}: containerd, runc" for kind in ("Provides", "Conflicts", "Replaces")]
    runc = Path(shutil.which("runc")).read_bytes()
    build_package(machine, "containerd.io", *relations, files={"usr/bin/runc": runc})
    build_package(machine, "docker-ce", "Depends: containerd.io")
    machine.run("cd /srv/packages; dpkg -i containerd.io.deb docker-ce.deb")


def packages_of(machine):
    return set(machine.run("dpkg -l | awk '$1 == \"ii\" {print $2}'").stdout.split())


def services_of(machine):
    """Return the services and sockets that run, and the units that the next boot would start."""
    running = "systemctl list-units --plain --no-legend --state=running,listening"
    enabled = "systemctl list-unit-files --no-legend --state=enabled"
    lines = machine.run(f"{running} -t service,socket; {enabled} -t service,socket,timer").stdout
    names = {line.split()[0] for line in lines.splitlines()}
    # systemd starts its own helpers on demand.
    return {name for name in names if not name.startswith(("systemd-", "dbus."))}
