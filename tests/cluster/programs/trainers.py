"""Three ordinary ways to train. None of them knows of hostd, or handles a signal.

Usage: trainers.py KIND [--resume]. While /s/slow exists, the fourth step of each run takes for ever.
"""

import itertools
import sys
import time
from pathlib import Path

import torch

STEPS = 12
RESUMES = "--resume" in sys.argv
DATA = [{"x": torch.ones(64)} for _ in range(STEPS)]
calls = itertools.count(1)


class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.linear = torch.nn.Linear(64, 64)

    def forward(self, x):
        if next(calls) == 4 and Path("/s/slow").exists():
            Path("/s/paused").touch()
            time.sleep(3_600)
        with open("/s/steps", "a") as steps:
            steps.write(".")
        return {"loss": self.linear(x).square().mean()}


def with_transformers():
    from transformers import Trainer, TrainingArguments

    arguments = TrainingArguments(
        "out", max_steps=STEPS, per_device_train_batch_size=1, save_steps=1, save_total_limit=1,
        use_cpu=True, report_to=[], disable_tqdm=True,
    )  # fmt: skip
    trainer = Trainer(Model(), arguments, train_dataset=DATA)
    trainer.train(resume_from_checkpoint=RESUMES)
    return trainer.state.global_step


def with_lightning():
    import pytorch_lightning as lightning

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.model = Model()

        def training_step(self, batch):
            return self.model(**batch)

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=0.1)

    saver = lightning.callbacks.ModelCheckpoint(Path.home() / ".cache/model", save_last=True)
    trainer = lightning.Trainer(max_epochs=STEPS, callbacks=[saver], enable_progress_bar=False)
    loader = torch.utils.data.DataLoader(DATA[:1])
    trainer.fit(Module(), loader, ckpt_path="last" if RESUMES else None)
    return trainer.global_step


def plain():
    model = Model()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for step, batch in enumerate(DATA, 1):
        optimizer.zero_grad()
        model(**batch)["loss"].backward()
        optimizer.step()
        torch.save({"note": f"after step {step}.", "model": model.state_dict()}, "best.pt")
    return STEPS


print(f"reached step {globals()[sys.argv[1]]()}")
