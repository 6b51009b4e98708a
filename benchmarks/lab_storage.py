"""What a lab's store keeps, accepts, sends and repairs, and what a million blobs cost.

python -m benchmarks.lab_storage [--blobs 1000000] [--idle-s 120] [ROW ...]

All hosts are daemons in network namespaces of this machine. Bytes are counted on their disks and
on their network interfaces, and not by asking hostd.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import shutil
import sqlite3
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import psutil
from blake3 import blake3

import hostd
from benchmarks.measure import ratio, report, timed, touch_memory
from hostd.fs import CAS, ImageStore, Tree
from hostd.fs.tree import blob_file, directory
from hostd.ids import digest
from hostd.model import ImageConfig
from tests.cluster.lab import wait_for
from tests.support.small_lab import MIB, SmallLab

Figures = dict[str, Any]


def numbers_of(lab: SmallLab) -> range:
    """Return the numbers of a lab's hosts."""
    return range(1, len(lab.hosts) + 1)


def collect(lab: SmallLab) -> None:
    """Drop garbage and spare copies on every host."""
    lab.ctl("cas", "gc", "--grace", "1m")


def kept(_options: argparse.Namespace) -> Figures:
    """Six hosts keep a volume to which a job and a client commit 20 times."""
    with SmallLab(6) as lab:
        lab.ctl("volume", "create", "set")
        before = sum(map(lab.stored_bytes, numbers_of(lab)))
        lab.ctl("volume", "put", "set", lab.data_set("set", [MIB] * 96))
        for number in range(10):
            lab.job(
                number % 6 + 1,
                f"head -c {MIB} /dev/urandom >/data/{number}",
                "--volume",
                "set:/data",
                "--wait",
            )
            lab.ctl("volume", "put", "set", lab.data_set(f"note-{number}", [100]))
        collect(lab)
        return {
            "times_its_size": ratio(sum(map(lab.stored_bytes, numbers_of(lab))) - before, 106 * MIB)
        }


def accepted(_options: argparse.Namespace) -> Figures:
    """Five hosts take files of 1 MiB until one is refused or has a single copy."""
    with SmallLab(5, disks=dict(enumerate((256, 256, 512, 1024, 1024), 1))) as lab:
        total = sum(shutil.disk_usage(each.data_dir).total for each in lab.hosts)
        lab.ctl("volume", "create", "set")
        files, refusal = list[Path](), ""
        for number in itertools.count():
            part = lab.data_set(f"part-{number}", [MIB] * (200 if number < 5 else 20))
            if (put := lab.try_ctl("-q", "volume", "put", "set", part)).returncode:
                refusal = put.stderr
                break
            files += part.iterdir()
            if any(len(lab.holders(each.read_bytes())) < 2 for each in part.iterdir()):
                break
        size = MIB * sum(len(lab.holders(each.read_bytes())) >= 2 for each in files)
        return {
            "mib": size // MIB,
            "free_mib": [shutil.disk_usage(each.data_dir).free // MIB for each in lab.hosts],
            "end": refusal or lab.api("GET", "/cluster/copies?fresh=1")["summary"],
            "disks_mib": total // MIB,
            "of_half": ratio(size, total / 2),
        }


def sent(_options: argparse.Namespace) -> Figures:
    """A job on a host that owns nothing saves a checkpoint, and 20 times a growing log."""
    lab = SmallLab(4)
    lab.host(4).time_scale, lab.host(4).settings["peer.capacity_bytes"] = 0.02, 0

    def sent_bytes() -> int:
        lines = (
            e
            for h in lab.hosts
            if h.process
            for e in Path(f"/proc/{h.process.pid}/net/dev").read_text().splitlines()
        )
        return sum(int(line.split()[9]) for line in lines if "eth0:" in line)

    with lab:
        job = lab.job(4, "sleep 900").strip()
        wait_for("its start", lambda: lab.try_ctl("exec", job, "true").returncode == 0)

        def has_saved(size: int) -> bool:
            return any(
                e["size_bytes"] == size for e in lab.api("GET", f"/jobs/{job}/files")["items"]
            )

        before = sent_bytes()
        lab.ctl(
            "exec",
            job,
            "--",
            "sh",
            "-c",
            f"head -c {256 * MIB} /dev/urandom >/tmp/m && mv /tmp/m model",
        )
        for step in range(1, 21):
            lab.ctl("exec", job, "--", "sh", "-c", "head -c 1001 /dev/urandom >>log")
            wait_for("a save", partial(has_saved, step * 1001))
        wait_for("the checkpoint", partial(has_saved, 256 * MIB))
        return {"times_the_checkpoint": ratio(sent_bytes() - before, 256 * MIB)}


def repair(_options: argparse.Namespace) -> Figures:
    """One of four hosts is removed. rsync copies its blobs to a directory, and syncs them."""
    with SmallLab(4) as lab:
        lab.ctl("volume", "create", "set")
        lab.ctl("volume", "put", "set", lab.data_set("set", [32 * MIB] * 48 + [50_000] * 10_000))
        lab.wait_for_copies()
        collect(lab)
        share = lab.stored_bytes(4)
        lab.host(4).stop()

        def copy() -> None:
            source = lab.host(4).data_dir / "cas/objects"
            subprocess.run(["rsync", "-a", source, lab.work / "copy"], check=True)
            os.sync()

        def remove() -> None:
            lab.api("DELETE", f"/hosts/{lab.id(4)}")
            wait_for("the repair", lambda: not lab.api("GET", "/cluster/copies")["lacking_blobs"])

        os.sync()
        touch_memory(2 * share)
        floor_s = timed(copy)
        touch_memory(2 * share)
        took_s = timed(remove)
        return {
            "share_mib": share // MIB,
            "s": took_s,
            "rsync_s": floor_s,
            "times": ratio(took_s, floor_s),
        }


def many_blobs(options: argparse.Namespace) -> Figures:
    """Three hosts idle and collect, first empty and then with many small blobs."""
    with SmallLab(3) as lab, ThreadPoolExecutor(1) as pool:
        processes = [psutil.Process(each.process.pid) for each in lab.hosts if each.process]

        def cpu_s() -> float:
            return float(sum(sum(each.cpu_times()[:2]) for each in processes))

        def idle_cores() -> float:
            time.sleep(5)
            before = cpu_s()
            time.sleep(options.idle_s)
            return (cpu_s() - before) / float(options.idle_s)

        empty = idle_cores()
        _plant(lab, options.blobs)
        first_count_s = timed(lab.wait_for_copies)
        wait_for(
            "the repair", lambda: not lab.api("GET", "/cluster/copies?fresh=1")["moving_bytes"]
        )
        full, before = idle_cores(), cpu_s()
        collecting, waits = pool.submit(timed, lambda: collect(lab)), []
        while not collecting.done():
            waits.append(timed(lambda: lab.api("GET", "/jobs")))
            time.sleep(0.05)
        return {
            "counted": lab.api("GET", "/cluster/copies")["blobs"],
            "idle_cores": full,
            "idle_times_empty": ratio(full, empty),
            "with_a_collection_an_hour": ratio(full + (cpu_s() - before) / 3600, empty),
            "collection_s": collecting.result(),
            "slowest_request_s": max(waits),
            "first_count_s": first_count_s,
            "later_count_s": timed(lab.wait_for_copies),
            "leader_mib": processes[0].memory_info().rss // MIB,
        }


def _plant(lab: SmallLab, count: int) -> None:
    """Write blobs straight onto their owners' disks, and name images of them in the state."""
    leader = lab.host(1).data_dir
    with closing(sqlite3.connect(f"file:{leader}/state.db?mode=ro", uri=True)) as db:
        owners = json.loads(db.execute("SELECT layout FROM storage_layout").fetchone()[0])["owners"]
    stores = {
        lab.id(number): f"{lab.host(number).data_dir}/cas/objects" for number in numbers_of(lab)
    }
    images, made = ImageStore(CAS(leader / "cas"), leader / "images"), []
    for start in range(0, count, 100_000):
        root = directory()
        for number in range(start, min(start + 100_000, count)):
            name = blake3(content := b"%01100d" % number).hexdigest()
            first, second = (
                f"{stores[e]}/{name[:2]}/{name[2:]}" for e in owners[int(name[:2], 16)]
            )
            with open(first, "wb", buffering=0) as file:
                file.write(content)
            os.link(first, second)
            parent = root.children.setdefault(b"%d" % (number // 1_000), directory())
            parent.children[b"%d" % number] = blob_file(
                digest(name), len(content), 0o644, mtime_ns=0
            )
        made.append(images.save(Tree(root), ImageConfig()))
    os.sync()
    hostd.Dict.from_name("images", create_if_missing=True, client=lab.host(1).client())["all"] = (
        made
    )


ROWS = {each.__name__: each for each in (kept, accepted, sent, repair, many_blobs)}


def main() -> None:
    """Run the rows that are named, or all."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=", ".join(ROWS))
    parser.add_argument("--blobs", type=int, default=1_000_000)
    parser.add_argument("--idle-s", type=float, default=120)
    options = parser.parse_args()
    if unknown := set(options.rows) - ROWS.keys():
        parser.error(f"no such row: {', '.join(sorted(unknown))}")
    report("lab_storage", {name: ROWS[name](options) for name in options.rows or ROWS})


if __name__ == "__main__":
    main()
