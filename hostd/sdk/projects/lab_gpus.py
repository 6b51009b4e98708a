"""Tells a project's step for which GPUs it compiles."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from hostd.ids import is_guest
from hostd.shared.cuda import numbers

if TYPE_CHECKING:
    from hostd.sdk.api.replies import GPUInfo

_COMMON = ("7.5", "8.0", "9.0")
"""These serve work with a GPU where the lab itself reports none, as with only a cloud pool."""


def plan_fields(gpus: Sequence[GPUInfo], *, needs_cuda: bool) -> dict[str, object]:
    """Return the fields of a plan about GPUs, which are a part of the step's key.

    They must change rarely, so cloud instances and the minor versions of drivers do not count.
    """
    own = [each for each in gpus if not is_guest(each["host_id"])]
    capabilities = sorted({each["compute_capability"] for each in own} - {""}, key=numbers)
    if not (capabilities or needs_cuda):
        return {}
    capabilities = capabilities or list(_COMMON)
    driver = min(filter(None, (numbers(each["cuda_version"]) for each in own)), default=(12,))
    if driver < (12,):
        nvcc = "11.8"
    elif driver < (13,) or numbers(capabilities[0]) < (7, 5):
        nvcc = "12.9"
    else:
        nvcc = "13.0"
    return {"cuda_architectures": capabilities, "nvcc_version": nvcc}
