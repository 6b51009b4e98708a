"""Several real hosts on one machine: a daemon each, in its own network namespace, on one bridge.

    with Lab(3) as lab:
        lab.join_all()
        lab.hosts[1].client().request("GET", "/api/v1/hosts")
        lab.cut(2); lab.heal()

The first host has the base image; the others get everything from it. All daemons are processes of
this machine, so their sockets can be used from outside. Clients on other machines are processes
started with ``lab.outside``; they use the hosts' ports, by TLS (``lab.access``).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from hostd import __version__
from hostd.errors import Error
from tests.base_image import copy_base_image, key_of_releases
from tests.daemon_process import CACHE, ROOT, DaemonProcess, record_layers
from tests.etcd import Etcd
from tests.releases import python_for
from tests.support.forked_daemons import CHECKOUT_MARK

DEADLINE_S = 180.0
"""See ``daemon_process.READY_TIMEOUT_S``."""
RECORD_BASE_IMAGE = (
    "import asyncio, sys; from pathlib import Path; import tests.daemon_process as d;"
    " asyncio.run(d.record_layers(Path(sys.argv[1]), dict.fromkeys(sys.argv[3:], sys.argv[2])))"
)


def wait_for(what: str, is_true: Callable[[], Any], *, deadline_s: float = DEADLINE_S) -> Any:
    """Look until it is true; errors of a host that is busy or away count as not yet."""
    began = time.monotonic()
    deadline = began + deadline_s
    last: object = None
    while time.monotonic() < deadline:
        try:
            if last := is_true():
                return last
        except (Error, OSError) as error:
            last = error
        # Each look costs a daemon processor time, which the tests beside this one lack.
        time.sleep(min(max(0.05, (time.monotonic() - began) / 10), 0.5))
    raise AssertionError(f"not within {deadline_s} s: {what} ({last!r})")


class Lab:
    """Hosts that can reach each other, and the faults of their network."""

    def __init__(
        self,
        count: int,
        *,
        small_disk_mib: int = 0,
        clocks: bool = False,
        install: Callable[[Path], list[str]] | None = None,
        engine: str = "embedded",
    ) -> None:
        """Prepare the hosts.

        Args:
            count: how many.
            small_disk_mib: the last host's data directory is a file system of this size.
            clocks: let ``set_clock`` change what time it is on a host.
            install: in place of ``installed``.
            engine: of the log; with etcd, the first three hosts have a member each, with TLS.
        """
        self._names = [f"ht{os.getpid() % 100_000}-{number}" for number in range(count + 1)]
        self._net = f"10.{64 + os.getpid() % 32}.{os.getpid() // 32 % 256}"
        CACHE.mkdir(parents=True, exist_ok=True)
        # Beside the base image: its files are given away as hard links.
        self._directory = Path(tempfile.mkdtemp(prefix="lab-", dir=CACHE))
        self.programs = self._directory / "opt"
        program = (install or installed)(self.programs)
        self.shared = self._directory / "shared"
        """A directory that all hosts let containers mount, like a lab's NFS."""
        self.shared.mkdir()
        assert engine in ("embedded", "etcd"), engine
        self.etcd: Etcd | None = None
        if engine == "etcd":
            places = {self.address(n): self._inside(n) for n in range(1, min(count, 3) + 1)}
            self.etcd = Etcd(self._directory / "etcd", places=places, tls=True)
        self.hosts: list[DaemonProcess] = []
        for number in range(1, count + 1):
            host = DaemonProcess(
                self._directory / str(number),
                **{
                    "peer.advertise": self.address(number),
                    "peer.listen": "0.0.0.0:7901",
                    "api.listen": "0.0.0.0:7900",
                    "runtime.host_directories": self.shared,
                },
                **(self.etcd.settings(first=number - 1) if self.etcd else {}),
            )
            host.prefix = self._inside(number)
            host.netns = _in_netns(self._names[number])
            host.program = program
            if clocks:
                library, clock = self._directory / "clock.so", self._directory / f"clock-{number}"
                host.prefix += ["env", f"LD_PRELOAD={library}", f"HOSTD_TEST_CLOCK={clock}"]
                self.set_clock(number, 0)
            self.hosts.append(host)
        if clocks:
            source = str(Path(__file__).with_name("clock.c"))
            _run("cc", "-O2", "-shared", "-fPIC", "-o", str(self._directory / "clock.so"), source)
        self._small_disk_mib = small_disk_mib

    def _inside(self, number: int) -> list[str]:
        # As the installed service, it has the usual niceness and all the files that it may open.
        files = min(resource.getrlimit(resource.RLIMIT_NOFILE)[1], 2**20)
        return ["prlimit", f"--nofile={files}", "--", *_in_netns(self._names[number])]

    def address(self, number: int) -> str:
        """Of a host; they are numbered from 1."""
        return f"{self._net}.{number}"

    def access(self) -> dict[str, str]:
        """The environment in which clients outside reach the hosts."""
        known = self.leader().client().request("POST", "/api/v1/access")
        urls = ",".join(known["urls"])
        return {"HOSTD_URL": urls, "HOSTD_CA": known["ca"], "HOSTD_TOKEN": known["token"]}

    @property
    def outside(self) -> list[str]:
        """Runs a program on a machine that is no host."""
        return _in_netns(self._names[0])

    def __enter__(self) -> Lab:
        try:
            self._connect()
            if self.etcd is not None:
                self.etcd.start()
            if self._small_disk_mib:
                self._make_small_disk(self.hosts[-1].data_dir)
            asyncio.run(give_base_image(self.hosts[0].data_dir))
            # The others start when they have joined.
            with ThreadPoolExecutor(2) as pool:
                list(pool.map(DaemonProcess.start, {self.hosts[0], self.hosts[-1]}))
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        # Together: one that is left alone would wait for a majority.
        with ThreadPoolExecutor(len(self.hosts)) as pool:
            ends = [pool.submit(host.__exit__) for host in self.hosts if host.process is not None]
        if self.etcd is not None:
            self.etcd.kill()
        for host in self.hosts:
            host.client().close()
            shutil.rmtree(host.run_dir, ignore_errors=True)
        _ip(*(f"netns del {name}" for name in self._names), check=False)
        self._unmount_disks()
        shutil.rmtree(self._directory, ignore_errors=True)
        for end in ends:
            end.result()

    def _unmount_disks(self) -> None:
        if self._small_disk_mib:
            subprocess.run(["umount", self.hosts[-1].data_dir], check=False, timeout=30)

    def _connect(self) -> None:
        switch, *names = self._names
        _ip(*(f"netns add {name}" for name in self._names))
        lines = ["link add br0 type bridge stp_state 0 forward_delay 0", "link set br0 up"]
        lines += [f"addr add {self._net}.254/24 dev br0", "link set lo up"]
        for number, name in enumerate(names, 1):
            lines += [
                f"link add p{number} type veth peer name eth0 netns {name}",
                f"link set p{number} master br0 up",
            ]
        _ip(*lines, netns=switch)
        for number, name in enumerate(names, 1):
            _ip(
                "link set lo up",
                f"addr add {self.address(number)}/24 dev eth0",
                "link set eth0 up",
                f"route add default via {self._net}.254",
                netns=name,
            )

    def cut(self, number: int) -> None:
        """Take a host off the network."""
        _ip(f"link set p{number} down", netns=self._names[0])

    def throttle(self, number: int, mbit_per_s: int | None) -> None:
        """Limit what reaches a host; None lifts the limit."""
        limit = f"tbf rate {mbit_per_s}mbit burst 64k latency 50ms" if mbit_per_s else "pfifo"
        words = f"tc qdisc replace dev p{number} root {limit}".split()
        _run("ip", "netns", "exec", self._names[0], *words)

    def throttle_both_ways(self, mbit_per_s: int) -> None:
        """Limit what each host, and the machine outside, receives and sends."""
        limit = f"root tbf rate {mbit_per_s}mbit burst 64k latency 50ms".split()
        for number, name in enumerate(self._names):
            device = "eth0" if number else "br0"
            _run("ip", "netns", "exec", name, "tc", "qdisc", "replace", "dev", device, *limit)
            if number:
                self.throttle(number, mbit_per_s)

    def deafen(self, number: int) -> None:
        """Let a host hear nobody; what it says arrives."""
        chain = "add table inet deaf; add chain inet deaf hears { type filter hook input priority -500; }"
        rules = f"{chain}; add rule inet deaf hears iifname eth0 drop"
        _run("ip", "netns", "exec", self._names[number], "nft", rules)

    def heal(self) -> None:
        """Everybody reaches everybody again."""
        for name in self._names[1:]:
            # Adding what is there changes nothing, so it can always be deleted.
            _run("ip", "netns", "exec", name, "nft", "add table inet deaf; delete table inet deaf")
        _ip(*(f"link set p{n} up" for n in range(1, len(self.hosts) + 1)), netns=self._names[0])

    def set_clock(self, number: int, seconds: int) -> None:
        """Let a host's wall clock jump to so many seconds after the true time, or before it."""
        # In place and never shorter: the daemon has it mapped.
        file = os.open(self._directory / f"clock-{number}", os.O_WRONLY | os.O_CREAT, 0o600)
        os.pwrite(file, seconds.to_bytes(8, "little", signed=True), 0)
        os.close(file)

    def _make_small_disk(self, place: Path) -> None:
        image = self._directory / "disk"
        with image.open("wb") as file:
            file.truncate(self._small_disk_mib * 2**20)
        place.mkdir()
        _run("mkfs.ext4", "-q", "-m", "0", str(image))
        _run("mount", "-o", "loop", str(image), str(place))

    def fill_disk(self) -> None:
        """Leave no byte on the small disk."""
        with (self.hosts[-1].data_dir / "filler").open("wb", buffering=0) as file:
            for size in (2**20, 2**12):
                with contextlib.suppress(OSError):
                    while True:
                        file.write(bytes(size))

    def free_disk(self) -> None:
        """Give the small disk its space back."""
        (self.hosts[-1].data_dir / "filler").unlink(missing_ok=True)

    def wipe_store(self, host: DaemonProcess) -> None:
        """Delete every blob and manifest of a host. Its state and its containers stay."""
        for pattern in ("cas/objects/*/*", "cas/late/*/*", "cas/partial/*", "images/im-*"):
            for path in host.data_dir.glob(pattern):
                path.unlink()

    def wait_for_copies(self) -> None:
        """Return when ``cluster check`` finds all content, with enough copies."""

        def check() -> bool:
            host = next(each for each in self.hosts if each.is_running)
            found = host.client().request("GET", "/api/v1/cluster/check?fresh=1")["items"]
            if failed := [each["found"] for each in found if each["status"] == "fail"]:
                raise OSError(failed)
            return True

        wait_for("cluster check passes", check)

    def join_all(self) -> None:
        """Make one cluster of all hosts."""
        with ThreadPoolExecutor(len(self.hosts)) as pool:
            list(pool.map(self.join, self.hosts[1:]))
        wait_for("all hosts are members", lambda: all(map(self.is_whole, self.hosts)))

    def join(self, host: DaemonProcess) -> None:
        """Both ways: the daemon runs already and starts anew, or it has never run."""
        there = next(each for each in self.hosts if each is not host and each.is_running)
        token = there.client().request("POST", "/api/v1/host-tokens", {})["token"]
        self.hostd(host, "join", str(there.settings["peer.advertise"]), token)
        if not host.is_running:
            host.start()

    def hostd(
        self, host: DaemonProcess, command: str, *arguments: str, installed: bool = False
    ) -> str:
        """What ``hostd`` prints on a host: this checkout's, or the ``installed`` version's."""
        program = host.program if installed else [sys.executable, "-m", "hostd.daemon"]
        settings = [
            f"--data-dir={host.data_dir}",
            f"--run-dir={host.run_dir}",
            f"--peer-advertise={host.settings['peer.advertise']}",
            *(
                f"--{key.replace('.', '-').replace('_', '-')}={value}"
                for key, value in host.settings.items()
                if key.startswith("store.")
            ),
        ]
        with tempfile.TemporaryFile("w+") as stdout, tempfile.TemporaryFile("w+") as stderr:
            process = host.launch(program, [command, *settings, *arguments], stdout, stderr)
            try:
                status = process.wait(2 * DEADLINE_S)
            finally:
                process.kill()
                process.wait(DEADLINE_S)
            stdout.seek(0)
            stderr.seek(0)
            assert status == 0, stderr.read()
            return stdout.read()

    def is_whole(self, host: DaemonProcess) -> bool:
        """Whether a host sees all hosts, connected and with a copy of the state."""
        seen = host.client().request("GET", "/api/v1/hosts", timeout=5)["items"]
        return len(seen) == len(self.hosts) and all(
            each["is_connected"] and each["vote"] for each in seen
        )

    def wait_safe(self) -> None:
        """Return when any minority of the hosts may die; for 3 or 5 hosts."""

        def all_vote() -> bool:
            seen = self.hosts[0].client().request("GET", "/api/v1/hosts", timeout=20)["items"]
            return [each["vote"] for each in seen] == ["voter"] * len(self.hosts)

        wait_for("all hosts vote", all_vote)

    def leader(self) -> DaemonProcess:
        """The host that leads now."""

        def find() -> DaemonProcess | None:
            for host in self.hosts:
                if not host.is_running:
                    continue
                for each in host.client().request("GET", "/api/v1/hosts", timeout=20)["items"]:
                    if each["is_leader"]:
                        return self.hosts[int(each["address"].split(":")[0].rpartition(".")[2]) - 1]
            return None

        found: DaemonProcess = wait_for("there is a leader", find)
        return found


def installed(prefix: Path, *, version: str = __version__, source: Path = ROOT) -> list[str]:
    """This checkout, installed as by install.sh; runs the version that was chosen last."""
    environment = make_environment(prefix, version, source)
    program = environment / "bin/hostd"
    lines = (
        f"#!{environment}/bin/python",
        "import sys, hostd.daemon",
        "sys.exit(hostd.daemon.main())",
    )
    program.write_text("\n".join(lines) + "\n")
    program.chmod(0o755)
    if source == ROOT:
        (environment / CHECKOUT_MARK).touch()
    (prefix / "current").symlink_to(environment)
    return [str(prefix / "current/bin/hostd")]


def make_environment(prefix: Path, version: str, *places: Path) -> Path:
    """An environment that has the packages of this one, so that nothing needs to be downloaded."""
    environment = prefix / "versions" / version
    python = Path(python_for(places[0] if places else ROOT))
    subprocess.run([python, "-m", "venv", "--without-pip", environment], check=True)
    for site in environment.glob("lib/python3*/site-packages"):
        paths = (*places, python.parents[1] / site.relative_to(environment))
        (site / "packages.pth").write_text("".join(f"{path}\n" for path in paths))
    return environment


async def give_base_image(data_dir: Path, source: Path = ROOT) -> None:
    """Give a new host the base image, in a state that the code in ``source`` has written."""
    key, image = await asyncio.to_thread(copy_base_image, data_dir)
    keys = key, key_of_releases()
    if source == ROOT:
        await record_layers(data_dir, dict.fromkeys(keys, image))
        return
    command = [sys.executable, "-c", RECORD_BASE_IMAGE, data_dir, image, *keys]
    environ = {**os.environ, "PYTHONPATH": str(source)}
    await asyncio.to_thread(subprocess.run, command, cwd=source, env=environ, check=True)


def _in_netns(name: str) -> list[str]:
    return ["nsenter", f"--net=/run/netns/{name}", "--"]


def _run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    assert done.returncode == 0, (command, done.stderr)


def _ip(*lines: str, netns: str = "", check: bool = True) -> None:
    place = ["-n", netns] if netns else []
    force = [] if check else ["-force"]
    done = subprocess.run(
        ["ip", *place, *force, "-batch", "-"],
        input="\n".join(lines) + "\n",
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    assert not check or done.returncode == 0, done.stderr
