"""A container reads a large file that other hosts hold: the processor time, and the rate.

Needs root, nginx, curl, busybox and cc. The hosts are real daemons in network namespaces.

    processor   One holder. Counted are both daemons, their hostd-fs and the reader, from the first
                read until the file is in the reader's store. The baseline takes turns with
                it on the same link: nginx and curl with TLS to a file, a BLAKE3 pass, and a read.
                The GIL is measured in a round of its own, because the meter costs time.
    holders     Three holders, each behind a slow link. The baseline is curl through one link.
"""

# The lab inherits the methods of a test helper, which has no annotations.
# mypy: allow-untyped-calls

from __future__ import annotations

import argparse
import contextlib
import os
import re
import resource
import statistics
import struct
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import psutil
from blake3 import blake3

from benchmarks.measure import ratio, report, touch_memory
from tests.cluster.lab import wait_for
from tests.support.small_lab import MIB, SmallLab

READER = "mkfifo /gate /end; time -p dd if=/v/weights of=/dev/null bs=1M >/gate 2>&1; : >/end"
"""Each step begins when the benchmark opens its pipe."""


class WeightsLab(SmallLab):
    """Some holders of one file, and a last host that reads it and owns nothing."""

    def __init__(self, holders: int) -> None:
        super().__init__(holders + 1, settings={"peer.replicas": holders})
        self.reader = holders + 1
        self.host(self.reader).settings["peer.capacity_bytes"] = 0
        meter, source = self.work / "gil_meter.so", Path(__file__).with_name("gil_meter.c")
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", meter, source], check=True)
        for host in self.hosts:
            host.time_scale = 1.0
            host.prefix += ["env", f"LD_PRELOAD={meter}", f"GIL_METER={self.work}"]

    def put(self, mib: int) -> None:
        hasher, block = blake3(), os.urandom(MIB - 8)
        with (self.work / "weights").open("wb") as file:
            for _ in range(mib):
                hasher.update(piece := os.urandom(8) + block)
                file.write(piece)
        self.ctl("volume", "create", "model")
        self.ctl("volume", "put", "model", "weights")
        (self.work / "weights").unlink()
        self.size, digits = mib * MIB, hasher.hexdigest()
        self.blob = f"cas/objects/{digits[:2]}/{digits[2:]}"
        self.job(self.reader, "ls /v", "--wait", "--volume", "model:/v")

    def processes(self) -> dict[str, int]:
        found = {}
        for role, host in (("holder", self.host(1)), ("reader", self.host(self.reader))):
            found[f"{role}'s daemon"] = host.process.pid
            found[f"{role}'s hostd-fs"] = int((host.run_dir / "fs.pid").read_text())
        return found

    def read(self, *, with_gil: bool = False) -> dict[str, float]:
        """Have a job read the file, and return seconds by what they were spent on."""
        host, processes = self.host(self.reader), self.processes()
        self.job(self.reader, READER, "--volume", "model:/v")
        gate = wait_for("the job waits", lambda: next(host.run_dir.glob("rootfs/*/gate"), None))
        touch_memory(3 * self.size)
        before = {name: (process_s(pid), threads_s(pid)) for name, pid in processes.items()}
        self._meter_gil(is_on=with_gil)
        said = gate.read_text()
        assert f"{self.size // MIB}+0 records in" in said, said
        wait_for("the file is in the store", (host.data_dir / self.blob).exists)
        held = self._meter_gil(is_on=False)
        wall_s, *own = map(float, re.findall(r"(?:real|user|sys) ([\d.]+)", said))
        spent, threads = {"container": sum(own)}, [sum(own)]
        for name, pid in processes.items():
            spent[name] = process_s(pid) - before[name][0]
            threads += [s - before[name][1].get(key, 0) for key, s in threads_s(pid).items()]
        with (host.run_dir / self.blob.replace("cas/objects", "fs/data")).open("rb") as served:
            os.posix_fadvise(served.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        (host.data_dir / self.blob).unlink()
        gate.with_name("end").read_text()
        wait_for("the job ends", lambda: not gate.exists())
        return {
            **spent,
            **held,
            "all": sum(spent.values()),
            "busiest thread": max(threads),
            "wall": wall_s,
        }

    def _meter_gil(self, *, is_on: bool) -> dict[str, float]:
        """Reset the meters, and return the seconds that they had counted."""
        held = {}
        for name, pid in self.processes().items():
            with (self.work / str(pid)).open("r+b") as file:
                if held_ns := struct.unpack("qq", file.read())[1]:
                    held[f"GIL of the {name}"] = held_ns / 1e9
                os.pwrite(file.fileno(), struct.pack("qq", is_on, 0), 0)
        return held

    def gil_shares(self) -> dict[str, float]:
        """Read once more, and return each GIL's part of all processor time."""
        run = self.read(with_gil=True)
        shares = {key: ratio(s, run["all"]) for key, s in run.items() if key.startswith("GIL")}
        assert shares, "the meter does not work with this Python"
        return shares

    @contextlib.contextmanager
    def nginx(self) -> Iterator[int]:
        """Serve the first host's blobs in its namespace, and yield the server's process id."""
        data, work = self.host(1).data_dir, self.work
        kinds = ("client_body", "fastcgi", "proxy", "scgi", "uwsgi")
        temporary = " ".join(f"{kind}_temp_path {work}/nginx;" for kind in kinds)
        (work / "nginx.conf").write_text(f"""
            daemon off; master_process off; pid {work}/nginx.pid; events {{}}
            http {{ access_log off; sendfile on; {temporary} server {{
                listen {self.address(1)}:8443 ssl; root {data}; ssl_protocols TLSv1.3;
                ssl_certificate {data}/pki/host.crt; ssl_certificate_key {data}/pki/host.key; }} }}""")
        command = [*self._inside(1), "nginx", "-e", "stderr", "-c", f"{work}/nginx.conf"]
        with subprocess.Popen(command) as server:
            try:
                wait_for("nginx listens", (work / "nginx.pid").exists)
                yield server.pid
            finally:
                server.terminate()

    def baseline(self, nginx_pid: int) -> dict[str, float]:
        """Download, hash and read the file, and return seconds as ``read`` does."""
        copy, url = self.work / "copy", f"https://{self.address(1)}:8443/{self.blob}"
        touch_memory(3 * self.size)
        nginx_s, began_s = process_s(nginx_pid), time.perf_counter()
        curl = ("curl", "--noproxy", "*", "-skfo", copy, url)
        spent = {"curl": program_s(*self._inside(self.reader), *curl)}
        wall_s, own_s = time.perf_counter() - began_s, time.thread_time()
        blake3().update_mmap(copy)
        spent["blake3"] = time.thread_time() - own_s
        spent["nginx"] = process_s(nginx_pid) - nginx_s
        spent["read"] = program_s("busybox", "dd", f"if={copy}", "of=/dev/null", "bs=1M")
        copy.unlink()
        return {**spent, "all": sum(spent.values()), "wall": wall_s}

    def limit_holders(self, mbit: int) -> None:
        shape = f"tc qdisc replace dev eth0 root tbf rate {mbit}mbit burst 256k latency 50ms"
        for number in range(1, self.reader):
            subprocess.run([*self._inside(number), *shape.split()], check=True)


def process_s(pid: int) -> float:
    return sum(psutil.Process(pid).cpu_times()[:2])


def threads_s(pid: int) -> dict[int, float]:
    return {each.id: each.user_time + each.system_time for each in psutil.Process(pid).threads()}


def program_s(*command: str | Path) -> float:
    before_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    subprocess.run(command, check=True, capture_output=True)
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before_s


def per_gigabyte(runs: list[dict[str, float]], size: int) -> dict[str, float]:
    return {key: ratio(statistics.median(run[key] for run in runs), size / 1e9) for key in runs[0]}


def processor(options: argparse.Namespace) -> dict[str, object]:
    with WeightsLab(1) as lab, lab.nginx() as nginx:
        lab.put(options.mib)
        runs = [(lab.read(), lab.baseline(nginx)) for _ in range(options.rounds)]
        ours, baseline = (per_gigabyte(list(each), lab.size) for each in zip(*runs, strict=True))
        return {
            "s_per_gb": ours,
            "baseline_s_per_gb": baseline,
            "vs_baseline": ratio(ours["all"], baseline["all"]),
            "each_round": [ratio(one["all"], other["all"]) for one, other in runs],
            "busiest_thread_share": ratio(ours["busiest thread"], ours["all"]),
            "gil_shares": lab.gil_shares(),
            "bars": {"vs_baseline": "<= 1.1", "each share": "<= 0.2"},
        }


def holders(options: argparse.Namespace) -> dict[str, object]:
    with WeightsLab(3) as lab, lab.nginx() as nginx:
        lab.put(options.mib)
        lab.limit_holders(options.link_mbit)
        link_s = lab.baseline(nginx)["wall"]
        ours_s = statistics.median(lab.read()["wall"] for _ in range(options.rounds))
        return {
            "mb_s": round(lab.size / 1e6 / ours_s),
            "one_link_mb_s": round(lab.size / 1e6 / link_s),
            "vs_one_link": ratio(link_s, ours_s),
            "bars": {"vs_one_link": ">= 2.5"},
        }


def main() -> None:
    parts = {"processor": processor, "holders": holders}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=parts)
    parser.add_argument("--mib", type=int, default=2_048)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--link-mbit", type=int, default=400)
    options = parser.parse_args()
    report(
        "weights", {name: parts[name](options) for name in parts if options.only in (None, name)}
    )


if __name__ == "__main__":
    main()
