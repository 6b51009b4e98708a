"""Recognises the CUDA errors after which a process cannot use its GPU any more.

NVIDIA calls them *sticky*: every later CUDA call of the process returns the same error. Libraries
wrap them in exceptions of their own, so they are recognised by CUDA's names and descriptions.
This module is loaded only when an input has raised.
"""

from __future__ import annotations

from hostd.runner.outcome import message, type_name

CHAIN_MAX = 20
"""So many causes and contexts of an exception are looked at."""

_DESCRIPTIONS = (
    "device-side assert",
    "illegal memory access",
    "illegal instruction",
    "misaligned address",
    "unspecified launch failure",
    "launch timed out",
    "hardware stack error",
    "invalid program counter",
    "not supported on global/shared address space",
    "uncorrectable ecc error",
    "uncorrectable nvlink error",
)
"""``cudaGetErrorString`` gives these texts. They count only in a text that mentions CUDA."""
_NAMES = (
    *(
        "cudaerror" + name
        for name in (
            "assert",
            "illegaladdress",
            "illegalinstruction",
            "misalignedaddress",
            "launchfailure",
            "launchfailed",
            "launchtimeout",
            "hardwarestackerror",
            "invalidpc",
            "invalidaddressspace",
            "eccuncorrectable",
            "nvlinkuncorrectable",
        )
    ),
    # These two are often the first sign of a kernel that has failed.
    "cublasstatusexecutionfailed",
    "cudnnstatusexecutionfailed",
)
"""The names have no capitals or underscores, so that they match the runtime's and the driver's."""


def is_sticky(error: BaseException) -> bool:
    """Return whether an exception, or one that has led to it, reports such an error."""
    for _ in range(CHAIN_MAX):
        text = f"{type_name(error)} {message(error)}".lower()  # type: ignore[no-untyped-call]
        if "cuda" in text and any(each in text for each in _DESCRIPTIONS):
            return True
        joined = text.replace("_", "")
        if any(each in joined for each in _NAMES):
            return True
        earlier = error.__cause__ or error.__context__
        if earlier is None:
            break
        error = earlier
    return False
