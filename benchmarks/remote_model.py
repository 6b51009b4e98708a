"""A job loads a safetensors model from a volume whose content is on another host.

Needs root, and pip for numpy and safetensors. Two hosts in network namespaces of this machine keep
one copy of each blob. Each round uploads a new model through the first host and loads it on the
second, twice: while it arrives, and in a new container when it is there. The floor of the first is the
same load after ``curl`` has brought the file from an nginx with TLS to the disk.
"""

from __future__ import annotations

import argparse
import io
import json
import os
import statistics
import subprocess
import tempfile
from pathlib import Path

from benchmarks.measure import ratio, report, timed, touch_memory
from benchmarks.peer_transfer import nginx
from hostd.fs import CAS
from hostd.sdk.volumes import Volume
from tests.cluster.jobs import host_id_of
from tests.cluster.lab import Lab
from tests.support.pythons import python_of_default_image
from tests.unit.peer.hosts_on_loopback import trusts

TENSOR_BYTES = 16 << 20
LOAD = """
import sys, time
from safetensors.numpy import load_file
begin = time.perf_counter()
tensors = load_file(sys.argv[1])
print(time.perf_counter() - begin, sum(each.nbytes for each in tensors.values()))
"""


def model(mib: int) -> bytes:
    """A file of random tensors: the length of its header, the header, and their bytes."""
    count, shape = (mib << 20) // TENSOR_BYTES, [TENSOR_BYTES // 2]
    spans = ([n * TENSOR_BYTES, (n + 1) * TENSOR_BYTES] for n in range(count))
    tensors = {
        f"w{span[0]}": {"dtype": "F16", "shape": shape, "data_offsets": span} for span in spans
    }
    header = json.dumps(tensors).encode().ljust(64 * 1024 - 8)
    return len(header).to_bytes(8, "little") + header + os.urandom(count * TENSOR_BYTES)


def load_s(printed: str, mib: int) -> float:
    seconds, size = printed.split()
    assert int(size) == mib << 20, printed
    return float(seconds)


def on_second_host(lab: Lab, volume: str, mib: int) -> float:
    touch_memory(4 * mib << 20)
    done = lab.hosts[0].hostctl(
        *("-q", "submit", "--wait", "--no-files", "--host", host_id_of(lab.hosts[1])),
        *("--host-dir", f"{lab.shared}:/packages:ro", "--env", "PYTHONPATH=/packages"),
        *("--volume", f"{volume}:/model:ro", "python", "-c", LOAD, "/model/model.safetensors"),
    )
    assert done.returncode == 0, done.stderr
    return load_s(done.stdout, mib)


def after_curl(data: bytes, packages: Path, mib: int) -> float:
    with tempfile.TemporaryDirectory(prefix="hostd-b-", dir="/var/tmp") as name:
        top, cas = Path(name), CAS(Path(name, "cas"))
        blob = cas.put_bytes(data)
        trusts(top / "pki", 2)
        touch_memory(4 * mib << 20)
        with nginx(top, cas, to=top / "model") as fetch:
            assert fetch is not None, "nginx and curl are needed"
            fetch(cas.put_bytes(b"until nginx listens"))
            fetch_s = timed(lambda: fetch(blob))
        command = [python_of_default_image(), "-c", LOAD, str(top / "model")]
        printed = subprocess.check_output(command, env={"PYTHONPATH": str(packages)}, text=True)
    return fetch_s + load_s(printed, mib)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mib", type=int, default=1_024)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    runs: dict[str, list[float]] = {"arriving": [], "local": [], "after_curl": []}
    lab = Lab(2)
    for host in lab.hosts:
        host.settings["peer.replicas"] = 1
    lab.hosts[1].settings["peer.capacity_bytes"] = 0
    with lab:
        lab.join_all()
        pip = [python_of_default_image(), "-m", "pip", "install", "-q", "--target", str(lab.shared)]
        subprocess.run([*pip, "numpy", "safetensors"], check=True, timeout=600)
        for number in range(options.rounds):
            data, name = model(options.mib), f"model-{number}"
            volume = Volume.from_name(name, create_if_missing=True, client=lab.hosts[0].client())
            with volume.batch_upload() as batch:
                batch.put_file(io.BytesIO(data), "model.safetensors")
            runs["arriving"].append(on_second_host(lab, name, options.mib))
            runs["local"].append(on_second_host(lab, name, options.mib))
            runs["after_curl"].append(after_curl(data, lab.shared, options.mib))
    seconds = {name: round(statistics.median(each), 2) for name, each in runs.items()}
    versus = ratio(seconds["arriving"], seconds["after_curl"])
    report("remote_model", {"mib": options.mib, "seconds": seconds, "arriving_vs_curl": versus})


if __name__ == "__main__":
    main()
