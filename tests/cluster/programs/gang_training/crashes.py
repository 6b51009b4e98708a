"""Process 1 dies of SIGSEGV while the other waits for it."""

import ctypes

import torch.distributed as dist

dist.init_process_group("gloo")
dist.barrier()
if dist.get_rank() == 1:
    ctypes.string_at(0)
dist.barrier()
