"""Adds up the ranks through the library that its last argument names."""

import sys

import torch
import torch.distributed as dist

if sys.argv[-1] == "accelerate":
    from accelerate import Accelerator

    Accelerator()
elif sys.argv[-1] == "fabric":
    from lightning import Fabric

    Fabric(accelerator="cpu")
else:
    dist.init_process_group("gloo")
dist.all_reduce(total := torch.tensor(dist.get_rank() + 1))
print(f"process {dist.get_rank()} of {dist.get_world_size()} has the sum {total.item()}")
dist.destroy_process_group()
