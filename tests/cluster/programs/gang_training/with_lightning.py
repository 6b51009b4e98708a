"""Lightning's Trainer as it is written for one machine."""

import lightning
import torch


class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.linear = torch.nn.Linear(1, 1)

    def training_step(self, batch):
        total = self.all_gather(torch.tensor(self.global_rank + 1)).sum().item()
        print(f"process {self.global_rank} of {self.trainer.world_size} has the sum {total}")
        return self.linear(batch).sum()

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.1)


trainer = lightning.Trainer(max_steps=1, barebones=True)
trainer.fit(Model(), torch.utils.data.DataLoader(torch.ones(4, 1)))
