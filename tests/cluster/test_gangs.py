"""Gangs on three hosts in namespaces: their network, their ends, and faults."""

from __future__ import annotations

import errno
import json
import os
import stat
import subprocess
import sys

import pytest

import hostd
from hostd.errors import Error
from tests.cluster.jobs import WAITS, pids_of, restart
from tests.cluster.lab import Lab, wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]

# Each rank sends a megabyte to each other one, by name and by IPv6, on ports of their choice.
ALL_TO_ALL = """
import json, os, socket, sys, threading, time
import hostd
rank, names = int(os.environ["NODE_RANK"]), os.environ["HOSTD_NODE_NAMES"].split(",")
server = socket.create_server(("", 4000 + rank), family=socket.AF_INET6, dualstack_ipv6=True)
def send():
    for peer, name in enumerate(names):
        for address in (name, "fd68:6f73:7464::%d" % (peer + 1)):
            while True:
                try:
                    with socket.create_connection((address, 4000 + peer)) as link:
                        link.sendall(bytes(2**20))
                    break
                except ConnectionRefusedError:
                    time.sleep(0.05)
threading.Thread(target=send).start()
got = [len(server.accept()[0].makefile("rb").read()) for _ in names * 2]
probe = socket.socket(type=socket.SOCK_DGRAM)
probe.connect((sys.argv[1], 9))
print(json.dumps([sum(got) >> 20, socket.gethostname(), probe.getsockname()[0]]))
"""
PINGS = """
import os, socket, time
link = socket.socket(type=socket.SOCK_DGRAM)
link.bind(("", 5000))
link.settimeout(0.3)
while True:
    for name in os.environ["HOSTD_NODE_NAMES"].split(","):
        link.sendto(socket.gethostname().encode(), (name, 5000))
    heard, until = set(), time.time() + 0.3
    while time.time() < until:
        try:
            heard.add(link.recv(99).decode())
        except OSError:
            pass
    print("heard", *sorted(heard))
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    devices = tmp_path_factory.mktemp("infiniband")
    for name in ("uverbs0", "rdma_cm", "umad0"):
        os.mknod(devices / name, stat.S_IFCHR | 0o600, os.makedev(1, 5))
    made = Lab(3)
    for host in made.hosts[:2]:
        host.settings |= {"runtime.host_network": "true", "runtime.rdma_devices": devices}
    with made:
        made.join_all()
        made.wait_safe()
        yield made


@pytest.fixture(autouse=True)
def _cancels_jobs(lab):
    yield
    for job in hostd.Job.list(client=lab.leader().client()):
        job.cancel()
        job.wait(120)


def submit(lab, *command, **options):
    options = {"nodes": 3, "spread": True, "cpu": 0.1, "no_files": True, **options}
    return hostd.Job.submit(*command, client=lab.hosts[0].client(), **options)


def texts(job, rank=None):
    logs = job.logs if rank is None else job.logs_of(rank)
    return [each.text for each in logs.tail(1_000) if each.stream != "system"]


def ended(lab, job):
    """What ``attach`` printed, which waits for the last lines, and the job."""
    done = lab.hosts[0].hostctl("attach", job.object_id)
    return done, job.wait(120)


def hears_all(job):
    """Whether each rank hears all others from now on."""
    before = [len(texts(job, rank)) for rank in range(3)]
    for rank, count in enumerate(before):
        wait_for(
            f"rank {rank} hears all",
            lambda: "heard rank0 rank1 rank2" in texts(job, rank)[count + 3 :],  # noqa: B023
        )


@pytest.mark.parametrize(("options", "hosts"), [({}, 3), ({"nodes": 5, "spread": False}, None)])
def test_ranks_reach_each_other_on_any_port(lab, options, hosts):
    done, info = ended(
        lab, job := submit(lab, "python3", "-c", ALL_TO_ALL, lab.address(254), **options)
    )
    assert done.returncode == 0, done.stderr
    size = info["nodes"]
    assert hosts in (None, len({each["host_id"] for each in info["attempts"]}))
    wanted = [json.dumps([2 * size, f"rank{n}", f"198.19.0.{n + 1}"]) for n in range(size)]
    assert sorted(done.stdout.splitlines()) == [f"[rank {n}] {w}" for n, w in enumerate(wanted)]
    assert lab.hosts[1].hostctl("logs", job.object_id, "--rank", "2").stdout == f"{wanted[2]}\n"
    assert "its ranks are 0 to" in lab.hosts[1].hostctl("logs", job.object_id, "--rank=9").stderr


def test_a_rank_reaches_the_internet_and_not_the_lan(lab):
    """Both are addresses of the lab's switch."""
    public = "198.51.100.1"
    subprocess.run(
        [*lab.outside, "ip", "addr", "add", public, "dev", "br0"], check=True, timeout=60
    )
    script = (
        "import socket, sys; print(*(socket.socket().connect_ex((a, 9)) for a in sys.argv[1:]))"
    )
    done, _ = ended(lab, submit(lab, "python3", "-c", script, public, lab.address(254), nodes=1))
    assert done.stdout.split() == [str(errno.ECONNREFUSED), str(errno.EHOSTUNREACH)]


def test_nobody_else_reaches_a_gang(lab):
    """Well-formed packets of the gang's own network, from everywhere but its ranks."""
    job = submit(lab, "python3", "-c", PINGS)
    hears_all(job)
    first = job.info()["attempts"][0]
    hosts = lab.hosts[0].client().request("GET", "/api/v1/hosts")["items"]
    address = next(each["address"] for each in hosts if each["id"] == first["host_id"])
    address = address.partition(":")[0]
    peer = next(each for each in lab.hosts if each.settings["peer.advertise"] != address)

    def sender(word, port):
        return [
            "-c",
            f"import socket\ns = socket.socket(type=socket.SOCK_DGRAM); s.bind(('', {port}))\n"
            f"s.sendto({_frame(first['container_id'], word)!r}, ({address!r}, 7901))",
        ]

    subprocess.run([*lab.outside, sys.executable, *sender(b"lan", 600)], check=True, timeout=60)
    subprocess.run([*peer.prefix, sys.executable, *sender(b"user", 6000)], check=True, timeout=60)
    others = submit(lab, "python3", *sender(b"job", 600), nodes=None, spread=None)
    neighbours = submit(lab, "python3", "-c", PINGS.replace("socket.gethostname()", "'gang'"))
    assert others.wait(120)["state"] == "succeeded"
    wait_for("the other gang talks", lambda: "heard gang" in texts(neighbours, 0))
    # The same packet from root of one of its hosts arrives: the others were not merely malformed.
    subprocess.run([*peer.prefix, sys.executable, *sender(b"root", 600)], check=True, timeout=60)
    wait_for("root's packet", lambda: any("root" in line for line in texts(job, 0)))
    assert set(" ".join(texts(job)).split()) == {"heard", "rank0", "rank1", "rank2", "root"}


def _frame(container_id, word):
    from hostd.runtime.network.gang_network import _mac, _vni

    udp = bytes.fromhex("1388 1388") + (8 + len(word)).to_bytes(2) + bytes(2) + word
    ip = (
        b"\x45\0"
        + (20 + len(udp)).to_bytes(2)
        + bytes.fromhex("0000 0000 4011 0000 c6130002 c6130001")
    )
    total = sum(int.from_bytes(ip[at : at + 2]) for at in range(0, 20, 2))
    ip = ip[:10] + (0xFFFF - total % 0xFFFF).to_bytes(2) + ip[12:]
    vxlan = b"\x08\0\0\0" + _vni(container_id).to_bytes(3) + b"\0"
    return vxlan + _mac(container_id) + _mac("another") + b"\x08\0" + ip + udp


def test_a_failed_rank_ends_all_and_the_retry_has_the_files_of_all(lab, tmp_path):
    script = """
        if [ $HOSTD_ATTEMPT = 2 ]; then echo $(cat shard* own); exit; fi
        echo $NODE_RANK | tee shard$NODE_RANK > own
        serve() { python3 -c "import socket; s = socket.create_server(('', 1)); s.accept(); s.accept()"; }
        [ $NODE_RANK = 1 ] && serve && exit 3
        until bash -c ': > /dev/tcp/rank1/1' 2> /dev/null; do sleep 0.1; done; sleep 600"""
    done, info = ended(lab, job := submit(lab, "sh", "-c", script, retries=1))
    assert done.returncode == 0, done.stderr
    outcomes = [each["outcome"] for each in info["attempts"]]
    assert outcomes == ["stopped", "failed", "stopped", *["succeeded"] * 3]
    assert info["attempts"][0]["reason"] == "was ended: rank 1 ended with exit status 3"
    assert sorted(done.stdout.splitlines()) == [f"[rank {n}] 0 1 2 {n}" for n in range(3)]
    assert lab.hosts[0].hostctl("job", "get", job.object_id, "--to", str(tmp_path)).returncode == 0
    files = {
        str(p.relative_to(tmp_path)): p.read_text() for p in tmp_path.rglob("*") if p.is_file()
    }
    assert files == {f"shard{n}": f"{n}\n" for n in range(3)} | {
        "own": "0\n", "hostd-rank-1/own": "1\n", "hostd-rank-2/own": "2\n",
    }  # fmt: skip


def test_a_gang_is_preempted_whole_and_goes_on_from_its_files(lab):
    script = """
        if [ $HOSTD_ATTEMPT = 2 ]; then echo resumed $(cat step); exit; fi
        trap 'echo $NODE_RANK > step; exit' TERM; echo up; sleep 600 & wait"""
    cores = lab.hosts[0].client().request("GET", "/api/v1/status")["cpu_count"]
    gang = submit(lab, "sh", "-c", script, cpu=cores, work_class="scavenger")
    wait_for("all ranks", lambda: texts(gang).count("up") == 3)
    assert submit(lab, "true", nodes=None, spread=False, cpu=1).wait(120)["state"] == "succeeded"
    done, info = ended(lab, gang)
    assert [each["outcome"] for each in info["attempts"]] == ["preempted"] * 3 + ["succeeded"] * 3
    assert all(f"[rank {n}] resumed {n}" in done.stdout for n in range(3))


def test_no_rank_begins_unless_all_can(lab):
    """The directory is there on all hosts, and only two allow it."""
    allowed = lab.hosts[2].settings.pop("runtime.host_directories")
    lab.hosts[2].stop()
    lab.hosts[2].start()
    lab.hosts[2].settings["runtime.host_directories"] = allowed
    wait_for("the cluster", lambda: all(map(lab.is_whole, lab.hosts)))
    volumes = {"/shared": hostd.HostDirectory(str(lab.shared))}
    info = submit(lab, "touch", "/shared/began", volumes=volumes).wait(120)
    assert info["state"] == "failed"
    assert "could not be started" in info["reason"]
    assert str(lab.shared) in info["reason"]
    assert not (lab.shared / "began").exists()


def test_a_gang_outlives_killed_daemons_and_leaders(lab):
    job = submit(lab, "sh", "-c", f'python3 -c "$0" & exec sh -c "{WAITS}" outlives', PINGS)
    hears_all(job)
    pids = pids_of("outlives")
    assert len(pids) == 3
    leader = lab.leader()
    leader.kill9()
    leader.start()
    restart(next(each for each in lab.hosts if each is not leader))
    wait_for("the cluster", lambda: all(map(lab.is_whole, lab.hosts)))
    hears_all(job)
    assert pids_of("outlives") == pids
    job.cancel()
    assert [each["outcome"] for each in job.wait(120)["attempts"]] == ["cancelled"] * 3
    assert not pids_of("outlives")


def test_the_hosts_network_and_devices_by_their_leave(lab):
    script = """
import os, resource, socket, time
if os.environ["NODE_RANK"] == "0":
    print(socket.create_server(("", int(os.environ["MASTER_PORT"]))).accept()[1][0])
else:
    while socket.socket().connect_ex((os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"]))):
        time.sleep(0.05)
    print(*sorted(os.listdir("/dev/infiniband")), open("/dev/infiniband/uverbs0", "rb").read(1))
"""
    done, _ = ended(lab, job := submit(lab, "python3", "-c", script, nodes=2, rdma=True))
    assert done.returncode == 0, done.stderr
    assert texts(job, 0)[0] in (lab.address(1), lab.address(2))
    assert texts(job, 1) == ["rdma_cm uverbs0 b'\\x00'"]
    assert "the image has no RDMA providers" in done.stdout + done.stderr
    with pytest.raises(Error, match="no room for 3"):
        submit(lab, "true", network="host")
