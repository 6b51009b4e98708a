"""SSH into a job beside OpenSSH's sshd: a command's start, a key's echo, and rsync's rate.

    python -m benchmarks.ssh [--rounds 15] [--megabytes 1000] [--copies 3]

Two hosts and the client are in network namespaces, and the client reaches the first host by TLS.
One job runs on that host and one on the other. sshd is Debian's, unpacked and not installed, and
runs on the first host. It is measured as a client finds it, and with the quicker key exchange and
cipher that hostd's server leads the client to. All four ways take turns.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.measure import ratio, report, summary, timed, touch_memory
from tests import ssh_site
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import Lab, wait_for
from tests.daemon_process import CACHE, ROOT
from tests.kept import kept
from tests.real_slurm import unpack

PACKAGES = ("openssh-server",)
WAYS = ("sshd", "sshd-tuned", "same-host.hostd", "other-host.hostd")
KEYS, KEY_PAUSE_S = 200, 0.01
START_SSHD = """
set -e
[ ! -d {packages}/usr ] || mount -t overlay -o lowerdir={packages}/usr:/usr overlay /usr
mount -t tmpfs tmpfs /run
mkdir -m 755 /run/sshd
mount --bind passwd /etc/passwd
exec /usr/sbin/sshd -D -e -f /dev/null -h {top}/key -o AuthorizedKeysFile={top}/key.pub \\
    -o StrictModes=no -o LogLevel=ERROR
"""
SSHD_HOSTS = """
Host sshd-tuned
    KexAlgorithms curve25519-sha256
    Ciphers aes128-gcm@openssh.com
Host sshd sshd-tuned
    HostName {address}
    User root
    IdentityFile {top}/key
    StrictHostKeyChecking no
    UserKnownHostsFile /dev/null
    LogLevel ERROR
"""


@contextmanager
def sshd(lab: Lab, laptop: ssh_site.Laptop) -> Iterator[None]:
    """Run sshd without PAM and with an empty home, both of which favour it."""
    top = laptop.directory
    (top / "home").mkdir()
    (top / "passwd").write_text(f"root:*:0:0::{top}/home:/bin/bash\nsshd:*:99:99::/run/sshd:\n")
    laptop.output("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "key")
    with laptop.config.open("a") as config:
        config.write(SSHD_HOSTS.format(address=lab.address(1), top=top))
    script = START_SSHD.format(packages=kept("sshd", PACKAGES, partial(unpack, PACKAGES)), top=top)
    command = [*lab.hosts[0].prefix, "unshare", "--mount", "sh", "-c", script]
    with subprocess.Popen(command, cwd=top) as process:
        try:
            wait_for("sshd", lambda: laptop.run(*laptop.ssh, "sshd", "true").returncode == 0)
            yield
        finally:
            process.terminate()


def in_turns(rounds: int, measure: Callable[[str], float]) -> dict[str, list[float]]:
    turns = [{way: measure(way) for way in WAYS} for _ in range(rounds)]
    return {way: [each[way] for each in turns] for way in WAYS}


def starts(laptop: ssh_site.Laptop, rounds: int) -> dict[str, Any]:
    def start_s(way: str) -> float:
        return timed(lambda: laptop.output(*laptop.ssh, way, "true"))

    first = in_turns(1, start_s)
    found = in_turns(rounds, start_s)
    medians = {way: statistics.median(found[way]) for way in WAYS}
    return {
        way: {**summary(found[way]), "first_ms": round(first[way][0] * 1e3), **ratios(medians, way)}
        for way in WAYS
    }


def echoes(laptop: ssh_site.Laptop) -> dict[str, Any]:
    """Time the terminal's echo of single keys, with a pause before each."""
    with ExitStack() as stack:
        command = "echo ready; exec cat >/dev/null"
        clients = {
            way: stack.enter_context(laptop.start(*laptop.ssh, "-tt", way, command)) for way in WAYS
        }
        for client in clients.values():
            stack.callback(client.terminate)
            assert client.stdout is not None
            assert client.stdout.readline().strip() == b"ready"

        def echo_s(way: str) -> float:
            keys, screen = clients[way].stdin, clients[way].stdout
            assert keys is not None
            assert screen is not None
            time.sleep(KEY_PAUSE_S)
            return timed(lambda: (keys.write(b"x"), screen.read(1)))

        found = in_turns(KEYS, echo_s)
    floor = statistics.median(found["sshd"])
    return {
        way: {**summary(each), "more_ms": round((statistics.median(each) - floor) * 1e3, 2)}
        for way, each in found.items()
    }


def copies(laptop: ssh_site.Laptop, megabytes: int, rounds: int) -> dict[str, Any]:
    """Copy one file of random bytes there, and back to a new name."""
    with (laptop.directory / "large").open("wb") as file:
        for _ in range(megabytes):
            file.write(os.urandom(1_000_000))
    back: dict[str, list[float]] = {way: [] for way in WAYS}

    def rate(source: str, target: str) -> float:
        touch_memory(2 * megabytes * 1_000_000)
        rsync = ("rsync", "-e", " ".join(laptop.ssh), source, target)
        return megabytes / timed(lambda: laptop.output(*rsync))

    def there_and_back(way: str) -> float:
        there = rate("large", f"{way}:copy")
        back[way].append(rate(f"{way}:copy", "back"))
        laptop.output("cmp", "large", "back")
        laptop.output(*laptop.ssh, way, "rm copy")
        (laptop.directory / "back").unlink()
        return there

    result = {}
    for direction, rates in (("there", in_turns(rounds, there_and_back)), ("back", back)):
        medians = {way: statistics.median(rates[way]) for way in WAYS}
        result[direction] = {
            way: {"mb_per_s": round(medians[way]), **ratios(medians, way)} for way in WAYS
        }
    return result


def ratios(medians: dict[str, float], way: str) -> dict[str, float]:
    return {f"times_{peer}": ratio(medians[way], medians[peer]) for peer in WAYS[:2]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--megabytes", type=int, default=1_000)
    parser.add_argument("--copies", type=int, default=3)
    options = parser.parse_args()
    with Lab(2) as lab, tempfile.TemporaryDirectory(dir=CACHE) as name:
        lab.join_all()
        access = lab.access() | {"HOSTD_URL": f"https://{lab.address(1)}:7900"}
        environ = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), **access}
        laptop = ssh_site.Laptop(Path(name), environ, lab.outside)
        dockerfile = ssh_site.image_files(Path(name, "image"), tools=("bash", "rsync"))
        for way, host in zip(WAYS[2:], lab.hosts, strict=True):
            laptop.submit(way.removesuffix(".hostd"), dockerfile, "--host", host_id_of(host))
        with sshd(lab, laptop):
            figures = {
                "ssh_true": starts(laptop, options.rounds),
                "echo": echoes(laptop),
                "rsync": copies(laptop, options.megabytes, options.copies),
            }
    report("ssh", figures)


if __name__ == "__main__":
    main()
