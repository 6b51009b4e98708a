"""transformers' Trainer. Rank 0 writes the model, and each rank the state of its generators."""

import torch
from pace import OUT, SAVE_EVERY, STEPS, note_start, pause, write_weights
from transformers import Trainer, TrainingArguments, set_seed


class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = torch.nn.Sequential(
            torch.nn.Linear(8, 16), torch.nn.Dropout(0.2), torch.nn.Tanh(), torch.nn.Linear(16, 1)
        )

    def forward(self, x, labels):
        pause()
        return {"loss": (self.layers(x)[:, 0] - labels).square().mean()}


def is_whole(checkpoint):
    """A power cut on a shared disk may leave half a checkpoint too, so a program must look."""
    state = checkpoint / "trainer_state.json"
    is_closed = state.exists() and state.read_text().rstrip().endswith("\n}")
    return is_closed and all((checkpoint / f"rng_state_{n}.pth").exists() for n in (0, 1))


set_seed(1)
model = Model()
data = [{"x": x, "labels": x.sum()} for x in torch.randn(4 * STEPS, 8)]
arguments = TrainingArguments(
    str(OUT),
    max_steps=STEPS,
    per_device_train_batch_size=2,
    learning_rate=0.01,
    save_steps=SAVE_EVERY,
    save_total_limit=3,
    report_to="none",
    disable_tqdm=True,
)
assert arguments.world_size == 2
# The newest one may still be in the making: each rank writes its part without a barrier.
steps = sorted(int(each.name[11:]) for each in OUT.glob("checkpoint-*") if is_whole(each))
step = steps[-2] if len(steps) > 1 else 0
note_start(step)
trainer = Trainer(model, arguments, train_dataset=data)
trainer.train(resume_from_checkpoint=f"{OUT}/checkpoint-{step}" if step else None)
if trainer.is_world_process_zero():
    write_weights(model.state_dict().values())
