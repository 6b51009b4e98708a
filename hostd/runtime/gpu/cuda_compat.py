"""CUDA's forward compatibility: when an image's own, newer libcuda is used instead of the host's.

NVIDIA's CUDA images carry one in ``/usr/local/cuda/compat``. The rules are those of the container
toolkit's hook ``enable-cuda-compat``, and one more: GeForce and TITAN cards refuse such a library
(CUDA error 804), and do better with the host's.
"""

from __future__ import annotations

import json
import os
import re
import struct
from collections.abc import Sequence
from typing import Final

from hostd.log import get_logger
from hostd.runtime.oci import rootfs

log = get_logger(__name__)

DIRECTORY: Final = "/usr/local/cuda/compat"
DIRECTORIES: Final = (DIRECTORY, f"{DIRECTORY}/lib.real", f"{DIRECTORY}/lib")
"""NGC's images have the libraries in ``lib.real``, to which their entrypoint would link ``lib``."""
NOTES_BYTES_MAX: Final = 1 << 16
_SECTION = struct.Struct("<4xI16xQQ24x")
"""Of elf(5), 64 bits: type, offset, size."""
_NOTE_SECTION = 7


def directory_of(root_fd: int) -> str:
    """Return the directory in which an image has its own libcuda, or else the usual one."""
    for each in DIRECTORIES:
        if any(name.startswith("libcuda.so.") for name in rootfs.list_directory(root_fd, each)):
            return each
    return DIRECTORY


def compat_libraries(root_fd: int, host_version: str, models: Sequence[str]) -> list[str]:
    """Names of the image's libraries in ``directory_of`` if they shall be used; else none."""
    if any(re.search("geforce|titan", model, re.IGNORECASE) for model in models):
        return []
    directory = directory_of(root_fd)
    names = [n for n in rootfs.list_directory(root_fd, directory) if re.match(r"lib.*\.so", n)]
    found = [m for name in names if (m := re.fullmatch(r"libcuda\.so\.(\d+(\.\d+)+)", name))]
    if len(found) != 1:
        return []
    own, host = _numbers(found[0][1]), _numbers(host_version)
    branches = _supported_branches(root_fd, f"{directory}/{found[0][0]}")
    is_better = own[0] > host[0] if branches is None else host[0] in branches and own > host
    return names if is_better else []


def _numbers(version: str) -> list[int]:
    return [int(each) for each in re.findall(r"\d+", version)]


def branches_in(data: bytes) -> tuple[int, ...] | None:
    """Return the driver series that NVIDIA's note among these bytes lists, or None without a note.

    A note that cannot be understood lists none, so the host's own library is used.
    """
    found = re.search(rb"NVIDIA Corporation\0+(\{[^\0]*\})", data)
    if found is None:
        return None
    try:
        fields = {key.lower(): value for key, value in json.loads(found[1]).items()}
        return tuple(map(int, fields["driver"]))
    except (OverflowError, RecursionError, ValueError, KeyError, TypeError) as error:
        log.warning("the note of an image's libcuda names no drivers", why=repr(error))
        return ()


def _supported_branches(root_fd: int, path: str) -> tuple[int, ...] | None:
    """Major versions of drivers that the note ``.note.cuda.fwd_compatibility`` lists, if any."""
    try:
        with rootfs.opened_file(root_fd, path) as fd:
            table, count = struct.unpack_from("<40xQ12xH", os.pread(fd, 64, 0))
            for kind, at, size in _SECTION.iter_unpack(os.pread(fd, count * _SECTION.size, table)):
                note = (
                    os.pread(fd, min(size, NOTES_BYTES_MAX), at) if kind == _NOTE_SECTION else b""
                )
                if (branches := branches_in(note)) is not None:
                    return branches
    except OSError, OverflowError, struct.error, ValueError:
        return None  # The image's file, which may be anything.
    return None
