# HOSTD --gpus 1 --cpu 0.25 --signal USR1@60 --time 1h
"""A PyTorch training that saves a checkpoint at SIGUSR1. A first attempt pauses half way."""

import glob
import json
import os
import signal
import sys
import time

import torch

STEPS = 400
told = []
signal.signal(signal.SIGUSR1, lambda *_: told.append(True))
torch.manual_seed(7)
inputs = torch.randn(512, 8)
targets = (inputs[:, :1] * inputs[:, 1:2]).tanh()
layers = torch.nn.Linear(8, 32), torch.nn.ReLU(), torch.nn.Dropout(0.1), torch.nn.Linear(32, 1)
model = torch.nn.Sequential(*layers)
optimizer = torch.optim.Adam(model.parameters(), lr=0.01)
first = 0
if os.path.exists("checkpoint.pt"):
    saved = torch.load("checkpoint.pt")
    model.load_state_dict(saved["model"])
    optimizer.load_state_dict(saved["optimizer"])
    torch.set_rng_state(saved["random"])
    first = saved["step"]
print(f"begins at step {first} with {len(glob.glob('/dev/nvidia[0-9]'))} GPU")

for step in range(first, STEPS):
    if step == STEPS // 2 and not first:
        print("half way")
        while not (told or os.path.exists("/tmp/go-on")):
            time.sleep(0.05)
    if told:
        state = {"model": model.state_dict(), "optimizer": optimizer.state_dict()}
        torch.save({**state, "random": torch.get_rng_state(), "step": step}, "checkpoint.pt")
        sys.exit(1)
    batch = torch.randint(len(inputs), (64,))
    optimizer.zero_grad()
    torch.nn.functional.mse_loss(model(inputs[batch]), targets[batch]).backward()
    optimizer.step()

loss = torch.nn.functional.mse_loss(model.eval()(inputs), targets) / targets.var()
weights = {name: each.tolist() for name, each in model.state_dict().items()}
with open("model.json", "w") as file:
    json.dump({"unexplained": loss.item(), "weights": weights}, file)
