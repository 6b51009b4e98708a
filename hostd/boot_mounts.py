"""Wait for the mounts that the daemon needs. systemd runs this program before each of its starts.

A daemon that starts on the empty mount point of its data disk begins an empty lab. So the program
fails while a mount of ``data_dir`` is missing, and systemd runs it again. It knows these mounts
from fstab, and from its own record of where the directory lay at the last start. The record covers
what fstab does not list, such as ZFS datasets and systemd's mount units.

The mounts of ``runtime.host_directories`` are only waited for, and only at the first start after a
boot: an absent file server must not keep a host out of the lab, nor delay a restart.

The unit cannot name these mounts itself, because the settings change after the installation.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import threading
import time
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from pathlib import Path

from hostd.config import DEFAULT_PATH, Config, load
from hostd.errors import ConfigError, Error, NotFoundError
from hostd.fs.mounting import fstab_points, mount_entries

WAIT_S = 90.0
"""The limit of each of the two waits. systemd waits as long for a device or a mount."""
POLL_S = 0.2
ROOT = Path("/")
RECORD = DEFAULT_PATH.with_name("data-mount.json")


@dataclass(frozen=True, slots=True, kw_only=True)
class MountWaiter:
    """Compares the mounts of this machine with those that it should have."""

    fstab: Path = Path("/etc/fstab")
    record: Path = RECORD
    """Maps the data directory to the mount point below which it lay at the last start."""
    wait_s: float = WAIT_S

    def prepare(self, config: Config) -> None:
        """Return when the daemon may start.

        Raises:
            NotFoundError: a mount of the data directory is still missing after the wait.
            ConfigError: the record is damaged.
        """
        self._wait_for_data(config.data_dir)
        self.record_mount_of(config.data_dir)
        if not (config.run_dir / "lock").exists():  # No daemon has run since the boot.
            entries = config.runtime.host_directories.split(",")
            paths = (entry.partition(":")[0].strip() for entry in entries)
            shared = [Path(path) for path in paths if path]
            state = [Path(config.store.directory)] if config.store.directory else []
            self._wait_for_host_directories([*shared, *state, *config.fs.directory_list()])

    def record_mount_of(self, data_dir: Path) -> None:
        """Record the mount point below which the data directory lies at present."""
        real = data_dir.resolve()
        point = max(each for each in (ROOT, *_mounted()) if real.is_relative_to(each))
        text = json.dumps({str(real): str(point)}) + "\n"
        try:
            if self.record.exists() and self.record.read_text() == text:
                return
            new = self.record.with_suffix(".new")
            with new.open("w") as file:
                file.write(text)
                file.flush()
                os.fsync(file.fileno())
            new.replace(self.record)
        except OSError as error:
            _say(f"warning: the mount point of {data_dir} is not recorded: {error}")

    def _recorded_mount_of(self, data_dir: Path) -> Path:
        try:
            return Path(json.loads(self.record.read_text()).get(str(data_dir.resolve()), ROOT))
        except FileNotFoundError:
            return ROOT
        except (OSError, ValueError, AttributeError, TypeError) as error:
            raise ConfigError(
                f"{self.record} cannot be read: {error}",
                hint=f"make sure that the disk of {data_dir} is mounted, then delete that file",
            ) from error

    def _wait_for_data(self, data_dir: Path) -> None:
        deadline_s, announced = time.monotonic() + self.wait_s, set[Path]()
        while True:
            # Each mount may uncover a symbolic link that leads to another one.
            listed = _related(
                fstab_points(self.fstab, with_manual=True), [data_dir, data_dir.resolve()]
            )
            missing = _missing({*listed, self._recorded_mount_of(data_dir)}, announced)
            if not missing:
                return
            if time.monotonic() >= deadline_s:
                break
            time.sleep(POLL_S)
        point = missing[0]
        place = f"its line from {self.fstab}" if point in listed else str(self.record)
        raise NotFoundError(
            f"{point} is not mounted, and hostd does not start without all of {data_dir}",
            hint=f"mount it, and hostd starts by itself; if it is gone for good, delete {place}",
        )

    def _wait_for_host_directories(self, directories: Collection[Path]) -> None:
        is_over = threading.Event()

        def wait() -> None:
            announced = set[Path]()
            while not is_over.is_set():
                paths = [*directories, *(Path(os.path.realpath(each)) for each in directories)]
                if not _missing(_related(fstab_points(self.fstab), paths), announced):
                    return
                is_over.wait(POLL_S)

        # Resolving a path blocks while its file server is silent, so a thread does it.
        thread = threading.Thread(target=wait, daemon=True)
        thread.start()
        thread.join(self.wait_s)
        if thread.is_alive():
            is_over.set()
            _say(
                "warning: a mount of fs.directories or runtime.host_directories is missing or"
                f" silent after {self.wait_s:g} s; hostd starts without it"
            )


def _related(points: Iterable[Path], directories: Collection[Path]) -> set[Path]:
    """Return the mount points that contain one of the directories, or lie inside one."""
    return {
        point
        for point in points
        if any(each.is_relative_to(point) or point.is_relative_to(each) for each in directories)
    }


def _mounted() -> set[Path]:
    return {entry.path for entry in mount_entries()}


def _missing(points: set[Path], announced: set[Path]) -> list[Path]:
    """Return the mount points that have no mount, and announce each of them once."""
    mounted = {ROOT, *_mounted()}
    # fstab may name a mount point by a symbolic link.
    missing = sorted(p for p in points - mounted if Path(os.path.realpath(p)) not in mounted)
    for point in missing:
        if point not in announced:
            announced.add(point)
            _say(f"waiting for {point} to be mounted")
    return missing


def _say(text: str) -> None:
    sys.stderr.write(f"{text}\n")


def main() -> int:
    """Run the program. Errors are printed as ``hostd`` prints them."""
    parser = argparse.ArgumentParser(description="Wait for the mounts that hostd needs.")
    parser.add_argument(
        "--record",
        type=Path,
        metavar="DATA_DIR",
        help="only record the mount point of a data directory that is in use",
    )
    data_dir = parser.parse_args().record
    try:
        if data_dir is not None:
            MountWaiter().record_mount_of(data_dir)
        else:
            MountWaiter().prepare(load(environ=os.environ))
    except Error as error:
        _say(f"error: {error}" + (f"\nhint: {error.hint}" if error.hint else ""))
        return error.exit_status
    return 0


if __name__ == "__main__":
    sys.exit(main())
