"""Which GPUs of this host have failed. A failure is kept on disk until an operator ends it."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from hostd.log import get_logger
from hostd.model import GPU
from hostd.runtime.nvml import Reading

log = get_logger(__name__)

HARMLESS_XIDS: Final = frozenset({8, 11, 13, 25, 31, 32, 43, 45, 68, 69, 109, 137, 63, 92, 121})
"""Those that a faulty program can cause, then those that tell of an error which was put right."""
XIDS: Final = {
    48: "a double-bit error of its memory",
    64: "bad memory could not be retired",
    74: "an error of NVLink",
    79: "it has fallen off the bus",
    94: "an uncorrectable error of its memory",
    95: "an uncorrectable error of its memory",
    119: "its firmware does not answer",
    120: "an error of its firmware",
}


class Failure(msgspec.Struct, frozen=True):
    """Of one GPU, which the driver may list no more."""

    gpu: GPU
    reason: str


class _Kept(msgspec.Struct):
    """The file."""

    failures: dict[str, Failure] = {}
    ecc_accepted: dict[str, int] = {}
    """The errors that each GPU had counted when it was resumed."""


class GPUHealth:
    """Judges what the driver says."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._kept = _Kept()
        try:
            self._kept = msgspec.json.decode(file.read_bytes(), type=_Kept)
        except FileNotFoundError:
            pass
        except (OSError, msgspec.DecodeError) as error:
            log.warning("earlier failures of GPUs are not known", path=str(file), why=str(error))
        self.failures = self._kept.failures

    def judge_xid(self, gpu: GPU, xid: int) -> None:
        """The driver has reported this error."""
        if xid not in HARMLESS_XIDS:
            self._fail(gpu, f"Xid {xid}: {XIDS.get(xid, 'see the log of the kernel')}")

    def judge(self, gpu: GPU, reading: Reading) -> None:
        """The driver has answered so."""
        count, accepted = reading.ecc_errors, self._kept.ecc_accepted.get(gpu.id, 0)
        if count is not None and count < accepted:  # The driver counts anew.
            del self._kept.ecc_accepted[gpu.id]
            accepted = 0
            self._write()
        if reading.failure:
            self._fail(gpu, reading.failure)
        elif count is not None and count > accepted:
            self._fail(gpu, f"ECC: {count} uncorrectable error{'s' * (count > 1)} of its memory")

    def resume(self, gpu_id: str, reading: Reading | None) -> None:
        """Forget a failure, and accept the errors that the GPU has counted so far."""
        self.failures.pop(gpu_id, None)
        if reading is not None and reading.ecc_errors:
            self._kept.ecc_accepted[gpu_id] = reading.ecc_errors
        self._write()

    def _fail(self, gpu: GPU, reason: str) -> None:
        if gpu.id not in self.failures:
            log.warning("a GPU has failed", gpu=gpu.id, why=reason)
            self.failures[gpu.id] = Failure(gpu, reason)
            self._write()

    def _write(self) -> None:
        try:
            self._file.with_suffix(".new").write_bytes(msgspec.json.encode(self._kept))
            self._file.with_suffix(".new").replace(self._file)
        except OSError as error:
            log.warning("failures of GPUs not kept", path=str(self._file), why=error.strerror)
