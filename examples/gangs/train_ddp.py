"""PyTorch's DistributedDataParallel on several hosts. torchrun needs no flag.

    cd examples/gangs
    hostctl submit --wait --nodes 3 --pip torch torchrun train_ddp.py
    hostctl job get ID weights.json

With ``--gpus 8`` each node runs eight processes; a real program then takes the backend ``nccl``.
``python train_ddp.py`` trains in one process, and comes to the same weights.
"""

import json
import os
from pathlib import Path

import torch
import torch.distributed as dist
from torch import nn

SAMPLES = 960  # Each process gets as many.
is_distributed = "WORLD_SIZE" in os.environ
rank, size = int(os.environ.get("RANK", "0")), int(os.environ.get("WORLD_SIZE", "1"))

torch.manual_seed(0)
torch.set_default_dtype(torch.float64)
points = torch.randn(SAMPLES, 4)
targets = points.sin().sum(dim=1, keepdim=True)
model = nn.Sequential(nn.Linear(4, 16), nn.Tanh(), nn.Linear(16, 1))
if is_distributed:
    dist.init_process_group("gloo")
    model = nn.parallel.DistributedDataParallel(model)

optimizer = torch.optim.SGD(model.parameters(), lr=0.05)
for _ in range(100):
    optimizer.zero_grad()
    loss = nn.functional.mse_loss(model(points[rank::size]), targets[rank::size])
    loss.backward()
    optimizer.step()

print(f"process {rank} of {size}: loss {loss.item():.4f} on {SAMPLES // size} samples")
if rank == 0:
    weights = nn.utils.parameters_to_vector(model.parameters())
    Path("weights.json").write_text(json.dumps(weights.tolist()))
if is_distributed:
    dist.barrier()
    dist.destroy_process_group()
