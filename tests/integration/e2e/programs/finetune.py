"""Fine-tunes distilgpt2 with Hugging Face's Trainer, and goes on from the last checkpoint."""

import os
import time
from pathlib import Path

import torch
import transformers
from transformers.trainer_utils import get_last_checkpoint

LEARNING_RATE = 1e-3


class Trainer(transformers.Trainer):
    def _save_optimizer_and_scheduler(self, output_dir):
        """In a job's first run, the second save stands still for the test to kill it."""
        is_first = (
            os.environ["HOSTD_ATTEMPT"] == "1" and "replay" not in os.environ["HOSTD_JOB_NAME"]
        )
        if is_first and self.state.global_step == 4:
            print("half of the checkpoint is written", flush=True)
            time.sleep(3_600)
        super()._save_optimizer_and_scheduler(output_dir)


transformers.set_seed(7)
torch.set_num_threads(1)
tokenizer = transformers.AutoTokenizer.from_pretrained("/ml/model")
tokenizer.pad_token = tokenizer.eos_token
model = transformers.AutoModelForCausalLM.from_pretrained("/ml/model")
model.requires_grad_(False).transformer.h[-1].requires_grad_(True)
Trainer(
    model=model,
    args=transformers.TrainingArguments(
        "saves",
        max_steps=6,
        save_steps=2,
        save_total_limit=2,
        logging_steps=1,
        learning_rate=LEARNING_RATE,
        per_device_train_batch_size=2,
        disable_tqdm=True,
        use_cpu=True,
    ),
    train_dataset=[tokenizer(line) for line in Path("/data/lines").read_text().splitlines()],
    data_collator=transformers.DataCollatorForLanguageModeling(tokenizer, mlm=False),
).train(resume_from_checkpoint=get_last_checkpoint("saves") if os.path.isdir("saves") else None)
model.save_pretrained("final")
