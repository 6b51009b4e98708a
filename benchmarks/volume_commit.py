"""What committing one file costs in volumes of different sizes, and what a growing log stores.

    --way api        through the SDK and the API of a host without containers
    --way container  ``commit()`` in a container that has written all the files itself (needs root)
    --way log        a line a second for ``--hours``, committed every 5 s, without the waiting

Stored bytes are the blocks that the data directory's blobs and manifests have grown by.
"""

from __future__ import annotations

import argparse
import io
import json
import os
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import hostd
from benchmarks.measure import new_daemon
from hostd.fs import CAS, ImageStore, Node, directory
from hostd.fs.saving.reader import ChangeReader
from hostd.fs.saving.updates import changes_of, updated
from hostd.fs.tree import place, small_file
from hostd.fs.versions import patching
from hostd.fs.volumes import empty_volume
from hostd.model import ImageConfig
from hostd.runtime.disk_use import used_bytes
from tests.daemon_process import DaemonProcess
from tests.state_host import StateHost

COMMITS = 30


def stored_bytes(data: Path) -> int:
    return used_bytes(data / "cas" / "objects") + used_bytes(data / "images")


def row(data: Path, commit: Callable[[int], float]) -> dict[str, float]:
    before = stored_bytes(data)
    times_ms = [1e3 * commit(number) for number in range(COMMITS)]
    return {
        "first_ms": round(times_ms[0], 1),
        "median_ms": round(statistics.median(times_ms), 1),
        "stored_bytes": (stored_bytes(data) - before) // COMMITS,
    }


def through_api(files: int, per_directory: int) -> dict[str, float]:
    with tempfile.TemporaryDirectory(prefix="hostd-bench-") as data, StateHost(Path(data)) as host:
        os.environ["HOSTD_SOCKET"] = str(host.socket)
        volume, layer = (
            hostd.Volume.from_name("v", create_if_missing=True),
            directory(implicit=True),
        )
        for number in range(files):
            place(layer, b"%d/%d" % (number // per_directory, number), small_file(b"x" * 100))
        host.do(host.parts.volumes.change(volume.object_id, lambda _: layer))

        def commit(number: int) -> float:
            begun_s = time.perf_counter()
            with volume.batch_upload() as batch:
                batch.put_file(io.BytesIO(b"%100d" % number), f"0/new-{number}")
            return time.perf_counter() - begun_s

        return row(Path(data), commit)


def from_container(daemon: DaemonProcess, files: int, per_directory: int) -> dict[str, float]:
    with hostd.Volume.ephemeral() as volume:
        app, name = hostd.App("commits"), volume.object_id

        @app.function(serialized=True, volumes={"/v": volume}, timeout=3600)
        def write(first: int, end: int) -> float:
            for number in range(first, end):
                path = Path(f"/v/{number % files // per_directory}/{number}")
                path.parent.mkdir(exist_ok=True)
                path.write_bytes(b"%100d" % number)
            mounted, begun_s = hostd.Volume.from_name(name), time.perf_counter()
            mounted.commit()
            return time.perf_counter() - begun_s

        with app.run():
            write.remote(0, files)
            return row(
                daemon.data_dir, lambda number: write.remote(files + number, files + number + 1)
            )


def growing_log(hours: float) -> dict[str, float]:
    with tempfile.TemporaryDirectory(prefix="hostd-bench-", dir="/dev/shm") as folder:
        (upper := Path(folder, "upper")).mkdir()
        images = ImageStore(CAS(Path(folder, "cas")), Path(folder, "images"))
        image = images.save(empty_volume(), ImageConfig())
        reader = ChangeReader(upper, images.cas)
        told: Node = directory(implicit=True)
        for second in range(0, round(hours * 3600), 5):
            with (upper / "log").open("ab") as file:
                file.write(b"".join(b"%79d\n" % each for each in range(second, second + 5)))
            update = reader.read(told)
            assert update is not None
            reader.confirm()
            layer, told = changes_of(told, update), updated(told, update)
            change = patching.change_of(patching.view_of(images, image), layer)
            patched = patching.save_patched(images, image, change, "vo-log")
            assert patched is not None
            image = patched
        return {
            "log_bytes": (upper / "log").stat().st_size,
            "stored_bytes": stored_bytes(Path(folder)),
        }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--way", choices=("api", "container", "log"), default="api")
    parser.add_argument("--files", type=int, nargs="+", default=[2_000, 200_000])
    parser.add_argument("--per-directory", type=int, default=10**9, help="default: all in one")
    parser.add_argument("--hours", type=float, default=6)
    options = parser.parse_args()
    found: object
    if options.way == "log":
        found = growing_log(options.hours)
    elif options.way == "api":
        found = {files: through_api(files, options.per_directory) for files in options.files}
    else:
        with new_daemon() as daemon:
            found = {n: from_container(daemon, n, options.per_directory) for n in options.files}
    print(json.dumps(found))


if __name__ == "__main__":
    main()
