"""A gang on three hosts in namespaces: its start beside one job's, its network beside the hosts'.

    python -m benchmarks.gangs [--only start|throughput] [--rounds 15]

Start: from the request that submits it until the last rank's command runs, by the clock that the
command prints. The single jobs go to each host in turn. Throughput: one TCP stream between the
namespaces of two ranks, and between those of their hosts, by the same program. Each in turns.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import time
from functools import partial
from typing import Any

from benchmarks.measure import ratio, report, summary
from hostd import Job
from hostd.model.gangs import rank_address
from tests.cluster.jobs import WAITS, host_id_of, pids_of
from tests.cluster.lab import Lab, wait_for

STREAM_S = 0.5
RECEIVER = """
import socket, time
with socket.create_server(("", 5001)) as server:
    print(flush=True)
    link, buffer, total = server.accept()[0], bytearray(2**20), 0
    begun = time.perf_counter()
    while count := link.recv_into(buffer):
        total += count
    print(total * 8 / 1e9 / (time.perf_counter() - begun))
"""
SENDER = f"""
import socket, sys, time
with socket.create_connection((sys.argv[1], 5001)) as link:
    data, until = bytes(2**20), time.perf_counter() + {STREAM_S}
    while time.perf_counter() < until:
        link.sendall(data)
"""


def start_s(lab: Lab, image_id: str, **fields: Any) -> float:
    """Until all containers of a job run."""
    client = lab.hosts[0].client()
    wanted = {"name": "clock", "image_id": image_id, "command": ["date", "+%s.%N"], **fields}
    begun = time.time()
    job = Job(client.request("POST", "/api/v1/jobs", wanted)["id"], client=client)
    assert job.wait(60)["state"] == "succeeded"

    def clocks() -> list[float]:
        found = [float(each.text) for each in job.logs.tail(9, source="stdout")]
        return found if len(found) == fields.get("nodes", 1) else []

    return float(max(wait_for("its lines", clocks)) - begun)


def starts(lab: Lab, rounds: int) -> dict[str, Any]:
    """One job and a gang of three."""
    first = Job.submit("true", no_files=True, nodes=3, spread=True, client=lab.hosts[0].client())
    image_id, hosts = first.wait(120)["image_id"], [host_id_of(each) for each in lab.hosts]
    start_s(lab, image_id, nodes=3, spread=True)
    one, three = [], []
    for number in range(rounds):
        one.append(start_s(lab, image_id, hosts=[hosts[number % 3]]))
        three.append(start_s(lab, image_id, nodes=3, spread=True))
    medians = statistics.median(three), statistics.median(one)
    return {"one_job": summary(one), "gang_of_3": summary(three), "ratio": ratio(*medians)}


def gbit_s(receiver: list[str], sender: list[str], address: str) -> float:
    """Between two network namespaces, which these commands enter."""
    command = [*receiver, sys.executable, "-Sc", RECEIVER]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        process.stdout.readline()
        subprocess.run([*sender, sys.executable, "-Sc", SENDER, address], check=True, timeout=60)
        return float(process.stdout.readline())


def throughput(lab: Lab, rounds: int) -> dict[str, Any]:
    """Between two ranks, and between their hosts."""
    hosts, marker = lab.hosts[:2], f"{time.time_ns()}-"
    job = Job.submit(
        *("sh", "-c", f'exec sh -c "{WAITS}" {marker}$NODE_RANK'),
        no_files=True,
        nodes=2,
        spread=True,
        hosts=[host_id_of(each) for each in hosts],
        client=hosts[0].client(),
    )
    pids = [min(wait_for("a rank", partial(pids_of, f"{marker}{n}"))) for n in range(2)]
    ranks = [["nsenter", f"--net=/proc/{pid}/ns/net", "--"] for pid in pids]
    plain = [each.prefix[-3:] for each in hosts]
    found = [
        (gbit_s(ranks[0], ranks[1], rank_address(0, 4)), gbit_s(plain[0], plain[1], lab.address(1)))
        for _ in range(rounds)
    ]
    job.cancel()
    between_ranks, between_hosts = (statistics.median(each) for each in zip(*found, strict=True))
    return {
        "ranks_gbit_s": round(between_ranks, 2),
        "hosts_gbit_s": round(between_hosts, 2),
        "ratio": ratio(between_ranks, between_hosts),
    }


def main() -> None:
    """Measure and print."""
    rows = {"start": starts, "throughput": throughput}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=rows)
    parser.add_argument("--rounds", type=int, default=15)
    given = parser.parse_args()
    with Lab(3) as lab:
        lab.join_all()
        lab.wait_safe()
        chosen = [given.only] if given.only else list(rows)
        report("gangs", {name: rows[name](lab, given.rounds) for name in chosen})


if __name__ == "__main__":
    main()
