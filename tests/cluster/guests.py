"""A lab with guests on the loopback, without a cloud: they are admitted before the leader starts."""

from __future__ import annotations

import asyncio
import secrets
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from hostd.clock import SystemClock
from hostd.ids import GUEST_PREFIX, HostId, new_id
from hostd.peer.guest_admission import admit_guest, make_request, save_admission
from hostd.peer.joining import SHARED_BY_ALL
from hostd.store.cloud.rented import RecordRental
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import wait_for
from tests.daemon_process import CACHE, DaemonProcess, free_port, shared_data_dir
from tests.support.ssh_door import Door, ssh_door
from tests.unit.peer.one_host import one_host

ISSUER = "https://lab.example.org"


@dataclass
class Guest:
    """Admitted; its label ``place`` is its name."""

    id: HostId
    name: str
    data_dir: Path
    address: str
    public_address: str = ""
    """Where the lab dials it, if that is not its own address."""


@dataclass
class GuestLab:
    members: list[DaemonProcess]
    guests: dict[str, Guest]
    daemon: DaemonProcess
    """Of the first guest."""

    def ask(self, method: str, path: str, body: Any = None) -> Any:
        member = next(each for each in self.members if each.is_running)
        return member.client().request(method, f"/api/v1{path}", body, timeout=60)

    def hostctl(self, *args: str, **options: Any) -> str:
        done = next(each for each in self.members if each.is_running).hostctl(*args, **options)
        assert done.returncode == 0, f"{done.stderr}\nthe guest:\n{self.daemon.log()[-3_000:]}"
        return done.stdout

    def wait_reported(self, name: str) -> None:
        path = f"/hosts/{self.guests[name].id}"
        wait_for(f"the report of {name}", lambda: self.ask("GET", path)["usage"])

    def wait_for_voters(self) -> None:
        def voters() -> int:
            return [each["vote"] for each in self.ask("GET", "/hosts")["items"]].count("voter")

        wait_for("all members vote", lambda: voters() == len(self.members))

    def leader_but(self, spared: DaemonProcess) -> DaemonProcess:
        """Return the member that leads. If that is the spared one, it hands over first."""

        def other_leader() -> DaemonProcess | None:
            leading = {e["id"] for e in self.ask("GET", "/hosts")["items"] if e["is_leader"]}
            leader = next((each for each in self.members if host_id_of(each) in leading), None)
            if leader is spared:
                self.hostctl("cluster", "transfer-leader")
                return None
            return leader

        return wait_for("a leader that is not the spared host", other_leader)

    def keys(self) -> list[bytes]:
        """What opens the lab; of the CA's key a line of its text."""
        data = self.members[0].data_dir
        keys = [(data / name).read_bytes().strip() for name in SHARED_BY_ALL]
        return [*keys, (data / "pki/ca.key").read_bytes().splitlines()[2]]


async def _admit(data_dir: Path, guests: list[Guest], door: Door | None = None) -> None:
    async with one_host(data_dir) as host:
        (data_dir / "host-id").write_text(host.cluster.host_id)
        (data_dir / "api-token").write_text(f"hd_{secrets.token_hex(20)}")
        for guest in guests:
            if door is not None:
                rental = door.rental(data_dir)
                await host.store.propose(RecordRental(at_us=1, id=guest.id, rental=rental))
            admission = await admit_guest(
                host.cluster,
                host.store,
                SystemClock(),
                host_id=guest.id,
                request=make_request(guest.data_dir),
                name=guest.name,
                site="site",
                address=guest.public_address or guest.address,
                private_address=guest.address,
                ends_at_us=int(time.time() + 86_400) * 10**6,
                labels={"place": guest.name},
            )
            save_admission(guest.data_dir, admission)


def _daemon(data_dir: Path, address: str = "", **settings: str) -> DaemonProcess:
    address = address or f"127.0.0.1:{free_port()}"
    return DaemonProcess(
        data_dir, **{"peer.listen": address, "peer.advertise": address}, **settings
    )


@contextmanager
def lab_with_guests(
    *names: str,
    members: int = 1,
    with_api: bool = False,
    data_dir: Path | None = None,
    way_to: Callable[[str], str] = lambda address: address,
    is_rented: bool = False,
) -> Iterator[GuestLab]:
    """The first guest has a daemon. The first member leads, and has the base image.

    ``way_to`` returns the address at which the lab reaches the address of a guest. With
    ``is_rented``, the only guest is a rented machine, and that way leads through SSH.
    """
    data_dir = data_dir or shared_data_dir()
    directory = Path(tempfile.mkdtemp(prefix="guests-", dir=CACHE))
    with ExitStack() as stack, ThreadPoolExecutor(2) as pool:
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        guests = [
            Guest(HostId(new_id(GUEST_PREFIX)), name, directory / name, f"127.0.0.1:{free_port()}")
            for name in names
        ]
        door = stack.enter_context(ssh_door(guests[0].address)) if is_rented else None
        for guest in guests:
            guest.public_address = door.address if door else way_to(guest.address)
        pool.submit(asyncio.run, _admit(data_dir, guests, door)).result()
        hosts = [
            _daemon(
                directory / str(number) if number else data_dir,
                **{"api.oidc_issuer": ISSUER, "web.listen": f"127.0.0.1:{free_port()}"},
                **({"api.listen": f"127.0.0.1:{free_port()}"} if with_api else {}),
            )
            for number in range(members)
        ]
        daemon = _daemon(guests[0].data_dir, guests[0].address)
        lab = GuestLab(hosts, {each.name: each for each in guests}, daemon)
        stack.callback(stop_together, hosts)
        stack.callback(stop_together, [daemon])
        list(pool.map(DaemonProcess.start, (daemon, *hosts)))
        joined = {}
        for host in hosts[1:]:
            token = lab.ask("POST", "/host-tokens", {})["token"]
            order = {"address": hosts[0].settings["peer.listen"], "token": token}
            joined[host] = host.client().request("POST", "/api/v1/join", order)["id"]
        for host, host_id in joined.items():
            wait_for("its restart", lambda host=host, host_id=host_id: host_id_of(host) == host_id)
        lab.wait_reported(names[0])
        yield lab


def stop_together(hosts: list[DaemonProcess]) -> None:
    """Together: a member that is left alone would wait for a majority."""
    with ThreadPoolExecutor(len(hosts)) as pool:
        list(pool.map(DaemonProcess.__exit__, (each for each in hosts if each.process)))


def holders_of(texts: list[bytes], *directories: Path) -> set[tuple[bytes, Path]]:
    """The files below the directories, and not below their mounts, that have one of the texts."""
    found = set()
    for path in (each for directory in directories for each in directory.iterdir()):
        with suppress(FileNotFoundError):
            if path.is_symlink() or path.stat().st_dev != path.parent.stat().st_dev:
                continue
            if path.is_dir():
                found |= holders_of(texts, path)
            elif path.is_file():
                content = path.read_bytes()
                found.update((text, path) for text in texts if text in content)
    return found
