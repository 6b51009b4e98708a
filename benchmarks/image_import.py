"""Images that come in: an archive against ``tar x``, a registry against ``skopeo copy`` and unpacking.

The files are this machine's Python libraries, repeated with small changes up to the wanted size, so
that they are as many and as large as real ones. Processor time is that of client and daemon, which on
a busy machine says more than the wall clock. An import is on the disk when it ends, and ``tar x`` only
after ``sync``.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import shutil
import socket
import statistics
import subprocess
import sysconfig
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from benchmarks.measure import ratio, report, summary, touch_memory
from tests.daemon_process import DaemonProcess


def fill(root: Path, size_bytes: int) -> int:
    """Files of real sizes, all different; how many."""
    sources = [
        (path, path.read_bytes())
        for path in Path(sysconfig.get_path("stdlib")).rglob("*")
        if path.is_file() and path.stat().st_size < 4 << 20
    ]
    count = done = 0
    while done < size_bytes:
        path, data = sources[count % len(sources)]
        target = root / f"part{count // len(sources)}" / str(path)[1:]
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(b"%d" % count + data)
        done += len(data)
        count += 1
    return count


def processor_s(process: int | None = None) -> float:
    """What ended children, and one process with its own, have used so far."""
    ended = os.times()
    used = ended.children_user + ended.children_system
    if process is not None:
        fields = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
        used += sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
    return used


def settle(size_bytes: int) -> None:
    """Let no measurement pay for the one before."""
    os.sync()
    touch_memory(3 * size_bytes)


def timed(*command: str, cwd: Path | None = None) -> float:
    begin = time.perf_counter()
    subprocess.run(command, check=True, capture_output=True, cwd=cwd)
    return time.perf_counter() - begin


@contextlib.contextmanager
def registry(folder: Path) -> Iterator[str]:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{free.getsockname()[1]}"
    settings = f"version: 0.1\nlog: {{level: error}}\nhttp: {{addr: '{address}'}}\n"
    (folder / "registry.yml").write_text(
        f"{settings}storage: {{filesystem: {{rootdirectory: {folder}/registry}}}}\n"
    )
    process = subprocess.Popen(
        ["docker-registry", "serve", str(folder / "registry.yml")], stdout=subprocess.DEVNULL
    )
    try:
        time.sleep(1)
        yield address
    finally:
        process.terminate()
        process.wait()


def push(folder: Path, archive: Path, name: str) -> None:
    with DaemonProcess(folder / "first") as source:
        source.hostctl("image", "import", str(archive), "--name", "files", timeout_s=600)
        pushed = source.hostctl("image", "push", "files", name, timeout_s=600)
        assert pushed.returncode == 0, pushed.stderr


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mib", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--no-pull", action="store_true", help="only the archive")
    options = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="hostd-bench-", dir="/var/tmp"))
    times: dict[str, list[float]] = defaultdict(list)
    used: dict[str, list[float]] = defaultdict(list)
    try:
        count = fill(folder / "files", options.mib << 20)
        archive = folder / "files.tar"
        subprocess.run(["tar", "-C", str(folder / "files"), "-cf", str(archive), "."], check=True)
        size_mb = archive.stat().st_size / 1e6
        with contextlib.nullcontext() if options.no_pull else registry(folder) as address:
            name = f"{address}/bench:1"
            ways = {"import": str(archive)}
            if not options.no_pull:
                ways["pull"] = name
                push(folder, archive, name)
            for number in range(options.rounds):
                shutil.rmtree(folder / "out", ignore_errors=True)
                (folder / "out").mkdir()
                settle(options.mib << 20)
                before = processor_s()
                times["tar_x"].append(timed("tar", "-C", str(folder / "out"), "-xf", str(archive)))
                used["tar_x"].append(processor_s() - before)
                times["tar_x_sync"].append(times["tar_x"][-1] + timed("sync"))
                for what, command in ways.items():
                    with DaemonProcess(folder / f"{what}{number}") as daemon:
                        assert daemon.process is not None
                        settle(options.mib << 20)
                        before, begin = processor_s(daemon.process.pid), time.perf_counter()
                        done = daemon.hostctl("image", what, command, timeout_s=600)
                        times[what].append(time.perf_counter() - begin)
                        used[what].append(processor_s(daemon.process.pid) - before)
                        assert done.returncode == 0, done.stderr
                    shutil.rmtree(folder / f"{what}{number}")
                if options.no_pull:
                    continue
                shutil.rmtree(folder / "oci", ignore_errors=True)
                settle(options.mib << 20)
                copy = timed(
                    "skopeo",
                    "copy",
                    "--src-tls-verify=false",
                    f"docker://{name}",
                    "oci:oci:1",
                    cwd=folder,
                )
                shutil.rmtree(folder / "bundle", ignore_errors=True)
                unpack = timed("umoci", "unpack", "--image", "oci:1", "bundle", cwd=folder)
                times["skopeo_umoci"].append(copy + unpack)
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    figures = {name: summary(values, unit="s") for name, values in times.items()}
    cpu = {name: round(statistics.median(values), 2) for name, values in used.items()}
    medians = {name: each["median_s"] for name, each in figures.items()}
    if not options.no_pull:
        figures["pull_vs_skopeo_umoci"] = ratio(medians["pull"], medians["skopeo_umoci"])
    report(
        "image_import",
        {
            **figures,
            "files": count,
            "mb": round(size_mb),
            "import_mb_s": round(size_mb / medians["import"]),
            "import_vs_tar": ratio(medians["import"], medians["tar_x"]),
            "import_vs_tar_sync": ratio(medians["import"], medians["tar_x_sync"]),
            "processor_s": cpu,
            "import_vs_tar_processor": ratio(cpu["import"], cpu["tar_x"]),
        },
    )


if __name__ == "__main__":
    main()
