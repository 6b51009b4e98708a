"""FSDP with sharded checkpoints, of which rank 0 keeps the last two."""

import shutil

import torch
import torch.distributed as dist
from pace import OUT, SAVE_EVERY, STEPS, note_start, pause, write_weights
from torch.distributed import checkpoint
from torch.distributed.checkpoint.state_dict import get_state_dict, set_state_dict
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard

dist.init_process_group("gloo")
rank = dist.get_rank()
torch.manual_seed(1)
model = torch.nn.Sequential(torch.nn.Linear(8, 16), torch.nn.Tanh(), torch.nn.Linear(16, 2))
fully_shard(model, mesh=init_device_mesh("cpu", (2,)))
optimizer = torch.optim.Adam(model.parameters(), lr=0.01)


def state():
    return dict(zip(("model", "optimizer"), get_state_dict(model, optimizer), strict=True))


def saved_steps():
    """Rank 0 writes .metadata when all ranks have written their shards."""
    return sorted(int(each.parent.name[11:]) for each in OUT.glob("checkpoint-*/.metadata"))


start = max(saved_steps(), default=0)
note_start(start)
if start:
    checkpoint.load(loaded := state(), checkpoint_id=f"{OUT}/checkpoint-{start}")
    set_state_dict(
        model, optimizer, model_state_dict=loaded["model"], optim_state_dict=loaded["optimizer"]
    )
for step in range(start + 1, STEPS + 1):
    pause()
    x = torch.randn(4, 8, generator=torch.Generator().manual_seed(2 * step + rank))
    (model(x) - x[:, :2]).square().mean().backward()
    optimizer.step()
    optimizer.zero_grad()
    if step % SAVE_EVERY == 0:
        checkpoint.save(state(), checkpoint_id=f"{OUT}/checkpoint-{step}")
        for old in saved_steps()[:-2] if rank == 0 else ():
            shutil.rmtree(f"{OUT}/checkpoint-{old}")
weights = [each.full_tensor() for each in model.parameters()]
if rank == 0:
    write_weights(weights)
dist.destroy_process_group()
