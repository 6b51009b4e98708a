"""Which GPUs of this host have failed. A failure is kept on disk until an operator ends it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from hostd.log import get_logger
from hostd.model import GPU
from hostd.model.hosts import GPUSuspect
from hostd.runtime.gpu import gpu_xids
from hostd.runtime.gpu.nvml import Reading

log = get_logger(__name__)

RESUME: Final = "reset it or reboot its host, then run hostctl gpu resume"


class Failure(msgspec.Struct, frozen=True):
    """Of one GPU, which the driver may list no more."""

    gpu: GPU
    reason: str
    suspects: tuple[GPUSuspect, ...] = ()
    is_doubted: bool = False
    """The leader blames a suspect. The failure ends if the driver's next reading is healthy."""


class _Kept(msgspec.Struct):
    """The file."""

    failures: dict[str, Failure] = {}
    ecc_accepted: dict[str, int] = {}
    """The errors that each GPU had counted when it was resumed."""


class GPUHealth:
    """Judges what the driver says."""

    def __init__(self, file: Path, suspects_of: Callable[[str], tuple[GPUSuspect, ...]]) -> None:
        """``suspects_of`` returns the containers that have a GPU, or had it a moment ago."""
        self._file = file
        self._suspects_of = suspects_of
        self._kept = _Kept()
        try:
            self._kept = msgspec.json.decode(file.read_bytes(), type=_Kept)
        except FileNotFoundError:
            pass
        except (OSError, msgspec.DecodeError) as error:
            log.warning("earlier failures of GPUs are not known", path=str(file), why=str(error))
        self.failures = self._kept.failures

    def judge_xid(self, gpu: GPU, xid: int, reading: Reading | None) -> bool:
        """Record an error that the driver has reported; return whether it is a failure."""
        has_recovery_action = reading is not None and reading.has_recovery_action
        if not gpu_xids.is_failure(xid, has_recovery_action=has_recovery_action):
            return False
        if (failure := self.failures.get(gpu.id)) is not None and failure.is_doubted:
            del self.failures[gpu.id]  # This one is news, and the leader judges it again.
        self._fail(gpu, gpu_xids.describe(xid))
        return True

    def judge(self, gpu: GPU, reading: Reading) -> None:
        """The driver has answered so."""
        count, accepted = reading.ecc_errors, self._kept.ecc_accepted.get(gpu.id, 0)
        if count is not None and count < accepted:  # The driver counts anew.
            del self._kept.ecc_accepted[gpu.id]
            self._write()
        if reason := self._defect(gpu.id, reading):
            self._fail(gpu, reason)

    def _defect(self, gpu_id: str, reading: Reading) -> str:
        """Return the failure that a reading shows by itself; empty if it shows none."""
        count = reading.ecc_errors or 0
        if not reading.failure and count > self._kept.ecc_accepted.get(gpu_id, 0):
            return f"ECC: {count} uncorrectable error{'s' * (count > 1)} of its memory"
        return reading.failure

    def doubt(self, gpu_id: str) -> None:
        """Note that the leader has dealt with a failure's suspects, and blames one of them."""
        if (failure := self.failures.get(gpu_id)) is not None and failure.suspects:
            self.failures[gpu_id] = replace(failure, suspects=(), is_doubted=True)
            self._write()

    def recheck(self, gpu_id: str, reading: Reading) -> None:
        """End or confirm a doubted failure by a reading that is newer than the failure."""
        failure = self.failures.get(gpu_id)
        if failure is None or not failure.is_doubted:
            return
        if self._defect(gpu_id, reading) or reading.trouble or reading.use is None:
            self.failures[gpu_id] = replace(failure, is_doubted=False)
        else:
            log.info("the driver does not confirm a GPU's failure", gpu=gpu_id, why=failure.reason)
            del self.failures[gpu_id]
        self._write()

    def resume(self, gpu_id: str, reading: Reading | None) -> None:
        """Forget a failure, and accept the errors that the GPU has counted so far."""
        self.failures.pop(gpu_id, None)
        if reading is not None and reading.ecc_errors:
            self._kept.ecc_accepted[gpu_id] = reading.ecc_errors
        self._write()

    def _fail(self, gpu: GPU, reason: str) -> None:
        if gpu.id not in self.failures:
            log.warning("a GPU has failed", gpu=gpu.id, why=reason)
            self.failures[gpu.id] = Failure(gpu, reason, self._suspects_of(gpu.id))
            self._write()

    def _write(self) -> None:
        try:
            self._file.with_suffix(".new").write_bytes(msgspec.json.encode(self._kept))
            self._file.with_suffix(".new").replace(self._file)
        except OSError as error:
            log.warning("failures of GPUs not kept", path=str(self._file), why=error.strerror)
