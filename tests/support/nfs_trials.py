"""Trials of hostd's NFS server, relay and mount, for a kernel that has NFS.

Run as a program, it prints ``passed NAME`` for each. A thread stands in for the hosts' port.
"""

import asyncio
import ctypes
import datetime
import errno
import os
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
import traceback
from contextlib import suppress
from functools import partial
from pathlib import Path

from hostd.peer import trust
from hostd.runtime.network import rtnetlink
from hostd.runtime.spec import ContainerSpec
from hostd.runtime.volumes.live import owners, relay_program
from hostd.runtime.volumes.live.attached import dismantle
from hostd.runtime.volumes.live.holding import relay_held
from hostd.runtime.volumes.live.nfs_client import NFSClient, ServerAddress
from hostd.runtime.volumes.live.nfs_server import NFSServer
from hostd.runtime.volumes.live.nfs_support import why_no_nfs
from tests.support.shared_files import CHECKS, Side, run_check

FILES, RUN = Path("/mnt/volume/files"), Path("/run/live")
MARK = "a line that must not cross the network in the clear"


def until(is_true):
    assert any(is_true() or time.sleep(0.1) for _ in range(1_200)), is_true


def certificates(directory, *host_ids):
    """Make a cluster's CA, and return the files of each of its hosts."""
    now, files = datetime.datetime.now(datetime.UTC), {}
    authority, authority_key = trust.make_ca("cl-trial", now)
    for host_id in host_ids:
        key = trust.new_key()
        signed = trust.sign_host(authority, authority_key, trust.signing_request(key), host_id, now)
        files[host_id] = [str(directory / f"{host_id}-{number}.pem") for number in range(3)]
        for path, text in zip(
            files[host_id], (authority, signed, trust.key_text(key)), strict=True
        ):
            Path(path).write_text(text)
    return files


def pids_of(end):
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            if path.read_bytes().endswith(bytes(end.directory) + b"\0"):
                found.append(int(path.parent.name))
    return found


class Site:
    """A server, a client on its own host, and a client on another host that is not root."""

    def __init__(self):
        FILES.mkdir(parents=True)
        RUN.mkdir()
        rtnetlink.RouteSocket().run([rtnetlink.set_up(1)])
        self.pems = certificates(RUN, "ho-own", "ho-far", "ho-third")
        self.server, self.admitted = NFSServer(RUN / "vo-1.1"), {}
        self.port = socket.create_server(("127.0.0.1", 7000))
        self.is_port_open = True
        threading.Thread(target=self._accept, daemon=True).start()
        self.own, self.far = self.mount("ct-own", "ho-own"), self.mount("ct-far", "ho-far")
        self.a, self.b = self.side(self.own), self.side(self.far)
        self.b("os.setgid(1000), os.setuid(1000)")

    def _accept(self):
        while True:
            with self.port.accept()[0] as connection, suppress(OSError):
                if self.is_port_open:
                    self.server.hand_over(connection.recv(relay_program.GREETING_BYTES), connection)

    def serve(self):
        self.server.serve(FILES, FILES.with_name("clients"), self.admitted, self.pems["ho-own"])

    def connect(self, container, host_id, pems):
        client = NFSClient(RUN / container)
        client.directory.mkdir()
        address = ServerAddress("127.0.0.1:7000", trust.server_name_of("ho-own"))
        if host_id == "ho-own":
            address = ServerAddress(str(self.server.directory))
        client.connect("vo-1.1", container, address, pems)
        return client

    def mount(self, container, host_id):
        self.admitted[container] = trust.server_name_of(host_id)
        self.serve()
        client = self.connect(container, host_id, self.pems[host_id])
        client.mount()
        return client

    def side(self, client):
        return Side([sys.executable, "-I", "-S"], client.path)

    def outage(self, name, begin, end):
        """A writer that holds a lock sees no error and loses no line, and no rival gets the lock."""
        self.a("os.chdir(TOP)")
        self.b(f"os.chdir(TOP); log = open('{name}', 'ab', 0)", "fcntl.flock(log, fcntl.LOCK_EX)")
        self.b("log.write(b'before ')")
        begin()
        self.b.begin("log.write(b'during'), os.fsync(log)")
        self.a.begin(f"is_free('{name}', fcntl.flock)")
        end()
        self.b.result()
        assert not self.a.result()
        assert not self.a(f"is_free('{name}', fcntl.flock)")
        self.b("log.close()")
        assert (FILES / name).read_text() == "before during"


TRIALS = {
    name: partial(lambda name, site: run_check(name, site.a, site.b), name) for name in CHECKS
}


def trial(function):
    TRIALS[function.__name__] = function


@trial
def the_host_is_found_to_have_nfs(site):
    assert why_no_nfs(FILES) == ""
    assert "cannot export" in why_no_nfs(Path("/proc"))


@trial
def any_uid_changes_private_files(site):
    site.a("os.chdir(TOP); os.mkdir('own', 0o700)", "P('own/f').touch(0o600)")
    site.b("os.chdir(TOP); P('own/f').write_text('x')", "os.chmod('own/f', 0o640)")
    assert (FILES / "own/f").read_text() == "x"


@trial
def git_accepts_a_repository_of_work_that_is_not_root(site):
    repository = site.far.path / "project"
    own = {
        "GIT_CONFIG_NOSYSTEM": "1",
        "GIT_CONFIG_COUNT": "1",
        "GIT_CONFIG_KEY_0": "alias.look",
        "GIT_CONFIG_VALUE_0": "status",
    }

    def complaint(env):
        command = ["git", "-C", repository, "look"]
        return subprocess.run(command, env=env, user=1000, capture_output=True, text=True).stderr

    def trusting(path, **fields):
        spec = ContainerSpec(id="ct-far", rootfs=Path("/"), args=["git"], env=own, **fields)
        return owners.trusted_by_git(spec, str(path)).env

    subprocess.run(["git", "init", "-q", "--template=", repository], env=own, user=1000, check=True)
    assert "dubious ownership" in complaint(own)
    assert not complaint(trusting(site.far.path))
    assert not complaint(trusting(repository, account="ada"))
    assert "dubious ownership" in complaint(trusting("/another/volume", account="ada"))


@trial
def the_hosts_network_sees_only_tls_on_the_hosts_port(site):
    sockets = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    assert [int(each[1][-4:], 16) for each in sockets if each[3] == "0A"] == [7000]
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP) as wire:
        site.b(f"P(TOP, 'marked').write_text({MARK!r})")
        packets = []
        with suppress(BlockingIOError):
            while True:
                packets.append(wire.recv(65_536, socket.MSG_DONTWAIT))
    assert packets
    assert MARK.encode() not in b"".join(packets)


@trial
def only_the_host_of_a_claim_is_served(site):
    (RUN / "alien").mkdir()
    alien = [site.pems["ho-far"][0], *certificates(RUN / "alien", "ho-far")["ho-far"][1:]]
    site.admitted |= dict.fromkeys(("ct-stolen", "ct-alien"), trust.server_name_of("ho-far"))
    site.serve()
    tries = {"ct-unclaimed": site.pems["ho-far"], "ct-stolen": site.pems["ho-third"]}
    for container, pems in (tries | {"ct-alien": alien}).items():
        client = site.connect(container, "ho-far", pems)

        def give_up(client=client):
            until(lambda: client.why_waiting)
            client.refuse()

        threading.Thread(target=give_up, daemon=True).start()
        with suppress(OSError):
            client.mount()
            raise AssertionError(f"{container} has mounted the volume")
        dismantle(client)


def _handle_of(path):
    handle = ctypes.create_string_buffer(struct.pack("I", 128), 136)
    mount_id = ctypes.byref(ctypes.c_int())
    assert not ctypes.CDLL(None).name_to_handle_at(-100, bytes(path), handle, mount_id, 0)
    return handle.raw


@trial
def a_guessed_file_handle_reaches_nothing_beside_the_volume(site):
    template, inside, key = FILES / "template", FILES / "inside", FILES.with_name("host.key")
    for path in (template, inside, key):
        path.write_text(path.name)
    libc, mount = ctypes.CDLL(None, use_errno=True), os.open(site.far.path, os.O_RDONLY)
    known = _handle_of(site.far.path / "template")

    def read_by_handle(path):
        handle = bytearray(known)
        for old, new in ((template, path), (FILES, path.parent)):  # Inode and generation.
            handle = handle.replace(_handle_of(old)[8:16], _handle_of(new)[8:16])
        struct.pack_into("I", handle, 12, path.stat().st_ino)
        if (fd := libc.open_by_handle_at(mount, bytes(handle), os.O_RDONLY)) < 0:
            return errno.errorcode[ctypes.get_errno()]
        with open(fd) as file:
            return file.read()

    try:
        assert read_by_handle(inside) == "inside"
        assert (found := read_by_handle(key)) in ("ESTALE", "EACCES"), found
    finally:
        os.close(mount)


@trial
def a_lock_outlives_the_daemon(site):
    site.outage("daemon", partial(setattr, site, "is_port_open", False), lambda: None)
    site.is_port_open = True


@trial
def a_lock_outlives_killed_relays(site):
    def kill():
        for pid in (*pids_of(site.server), *pids_of(site.far)):
            with suppress(ProcessLookupError):  # It has ended with its parent or its peer.
                os.kill(pid, signal.SIGKILL)
        until(lambda: not pids_of(site.server) + pids_of(site.far))
        time.sleep(0.5)

    site.outage("relays", kill, lambda: (site.serve(), site.far.keep_relay()))


@trial
def each_of_a_mounts_connections_has_a_process(site):
    site.b("P(TOP, 'large').write_bytes(bytes(16 << 20))")
    until(lambda: len(pids_of(site.far)) == 1 + relay_program.CONNECTIONS)


@trial
def a_held_server_changes_nothing_until_the_hold_ends(site):
    async def hold():
        async with relay_held(site.server.directory):
            site.b.begin("P(TOP, 'held').write_text('late')")
            await asyncio.sleep(1)
            assert not (FILES / "held").exists()

    asyncio.run(hold())
    site.b.result()
    assert (FILES / "held").read_text() == "late"


def break_the_holders_link(mode, site):
    """A rival that opens a locked file needs no answer of the holder, whose link is down."""
    name = f"break-{mode}"
    (FILES / name).write_text("one")
    site.a("os.chdir(TOP)")
    site.b(f"os.chdir(TOP); held = open('{name}', '{mode}')", "fcntl.flock(held, fcntl.LOCK_SH)")
    assert "DELEG" not in Path("/proc/locks").read_text()
    site.is_port_open = False
    try:
        for pid in sorted(pids_of(site.server))[2:]:  # Each connection has a later process.
            os.kill(pid, signal.SIGKILL)
        site.b.begin("os.listdir('.')")
        until(lambda: site.far.why_waiting)
        assert not site.a(f"is_free('{name}', fcntl.flock)")
    finally:
        site.is_port_open = True
    assert name in site.b.result()
    assert site.b("held.read()") == "one"
    assert not site.a(f"is_free('{name}', fcntl.flock)")
    site.b("held.close()")
    assert site.a(f"is_free('{name}', fcntl.flock)")


@trial
def a_readers_broken_link_freezes_no_file(site):
    break_the_holders_link("r", site)


@trial
def a_writers_broken_link_freezes_no_file(site):
    break_the_holders_link("r+", site)


@trial
def a_lock_outlives_the_server_while_a_killed_writer_is_freed(site):
    client = site.mount("ct-cancelled", "ho-far")
    writer = site.side(client)
    writer("log = open('cancelled', 'wb', 0)", "log.write(bytes(300_000))")

    def cancel_and_return():
        writer.process.kill()
        until(lambda: client.why_waiting)
        assert writer.process.poll() is None
        client.refuse()
        writer.close()
        dismantle(client)
        until(lambda: not pids_of(client))
        del site.admitted["ct-cancelled"]
        site.serve()

    site.outage("server", site.server.stop, cancel_and_return)


@trial
def a_mount_works_again_after_its_requests_were_refused(site):
    def can_list():
        with suppress(OSError):
            return bool(os.listdir(site.far.path))

    site.far.refuse()
    until(lambda: not can_list())
    site.far.refuse(is_on=False)
    until(can_list)
    site.b("P(TOP, 'again').write_text('written')")
    assert (FILES / "again").read_text() == "written"


@trial
def nothing_is_left_when_the_server_has_gone_first(site):
    site.a.close()
    site.b.close()
    site.server.stop()
    for pid in pids_of(site.far):  # The last step of a shutdown without a daemon.
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
    until(lambda: not pids_of(site.far))
    assert str(site.far.path) not in Path("/proc/mounts").read_text()
    for client in (site.own, site.far):
        client.refuse()
        dismantle(client)
    assert str(RUN) not in Path("/proc/mounts").read_text()
    assert pids_of(site.server) + pids_of(site.own) == []


def main():
    site = Site()
    for name in sys.argv[1:] or TRIALS:
        began_s = time.monotonic()
        try:
            TRIALS[name](site)
            print(f"passed {name} in {time.monotonic() - began_s:.1f} s")
        except (AssertionError, OSError):
            traceback.print_exc()


if __name__ == "__main__":
    main()
