"""What ``hostctl doctor --gpu`` runs in a container, with nothing but the driver's libcuda.

It computes on each GPU and checks the result, takes the MiB of its argument, prints DONE, and goes
on computing until it is ended. With 0 MiB, it exits after DONE.
"""

from __future__ import annotations

import array
import ctypes
import sys
from ctypes import byref, c_size_t, c_uint64, c_void_p
from typing import Any

DONE = "the results are right"
BLOCKS, THREADS = 4_096, 256
KERNEL = b"""
.version 6.0
.target sm_50
.address_size 64
.visible .entry count(.param .u64 out) {
    .reg .u32 block, size, thread, number;
    .reg .u64 place, offset;
    mov.u32 block, %ctaid.x;
    mov.u32 size, %ntid.x;
    mov.u32 thread, %tid.x;
    mad.lo.u32 number, block, size, thread;
    ld.param.u64 place, [out];
    cvta.to.global.u64 place, place;
    mul.wide.u32 offset, number, 4;
    add.u64 place, place, offset;
    st.global.u32 [place], number;
    ret;
}
"""
"""Each thread writes its number. As PTX, so that the driver's compiler is tried too."""


class GPU:
    """One of the container's, with the kernel loaded."""

    def __init__(self, cuda: Any, number: int) -> None:
        self._cuda = cuda
        self._context, self._kernel, self._out = c_void_p(), c_void_p(), c_uint64()
        device, module = ctypes.c_int(), c_void_p()
        call(cuda, "cuDeviceGet", byref(device), number)
        call(cuda, "cuDevicePrimaryCtxRetain", byref(self._context), device)
        call(cuda, "cuCtxSetCurrent", self._context)
        call(cuda, "cuModuleLoadData", byref(module), KERNEL)
        call(cuda, "cuModuleGetFunction", byref(self._kernel), module, b"count")
        call(cuda, "cuMemAlloc_v2", byref(self._out), c_size_t(4 * BLOCKS * THREADS))

    def compute(self) -> None:
        """Run the kernel to its end."""
        cuda, arguments = self._cuda, (c_void_p * 1)(ctypes.addressof(self._out))
        sizes = BLOCKS, 1, 1, THREADS, 1, 1
        call(cuda, "cuCtxSetCurrent", self._context)
        call(cuda, "cuLaunchKernel", self._kernel, *sizes, 0, None, arguments, None)
        call(cuda, "cuCtxSynchronize")

    def is_right(self) -> bool:
        """Whether the kernel gives what it must."""
        self.compute()
        found = ctypes.create_string_buffer(4 * BLOCKS * THREADS)
        call(self._cuda, "cuMemcpyDtoH_v2", found, self._out, c_size_t(len(found)))
        return found.raw == array.array("I", range(BLOCKS * THREADS)).tobytes()


def call(cuda: Any, name: str, *arguments: object) -> None:
    """Exit with the name of the error, if there is one."""
    if status := getattr(cuda, name)(*arguments):
        text = ctypes.c_char_p(b"an unknown error")
        cuda.cuGetErrorName(status, byref(text))
        sys.exit(f"{name}: {(text.value or b'').decode()} ({status})")


def main(count: int, mib: int) -> None:
    """``count``: the GPUs that the container must see."""
    cuda, seen, gpus = ctypes.CDLL("libcuda.so.1"), ctypes.c_int(), []
    call(cuda, "cuInit", 0)
    call(cuda, "cuDeviceGetCount", byref(seen))
    if seen.value != count:
        sys.exit(f"the container sees {seen.value} GPUs, and was given {count}")
    for number in range(count):
        gpus.append(GPU(cuda, number))
        if not gpus[-1].is_right():
            sys.exit(f"GPU {number} of the container gives wrong results")
        if mib:
            call(cuda, "cuMemAlloc_v2", byref(c_uint64()), c_size_t(mib << 20))
    print(DONE, flush=True)
    while mib:
        for each in gpus:
            each.compute()


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
