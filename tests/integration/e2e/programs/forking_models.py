"""numpy, scikit-learn, PyTorch and a model of Hugging Face, loaded and used before the fork."""

import os

import hostd

app = hostd.App("forking-models")
LOADED_IN = os.uname().nodename


@app.cls(
    enable_memory_snapshot=True,
    single_use_containers=True,
    volumes={"/ml": hostd.HostDirectory(os.environ.get("ML_DIRECTORY", "/ml"), read_only=True)},
    env={"PYTHONPATH": "/ml/lib", "HF_HUB_OFFLINE": "1"},
    timeout=240,
)
class Models:
    @hostd.enter(snap=True)
    def load(self):
        import numpy as np
        import transformers

        self.own, self.seeded = np.random.default_rng(), np.random.default_rng(7)
        self.tokenizer = transformers.AutoTokenizer.from_pretrained("/ml/model")
        self.model = transformers.AutoModel.from_pretrained("/ml/model")
        self.compute()  # Every library starts its threads.

    def compute(self):
        import numpy as np
        import torch
        from sklearn.ensemble import HistGradientBoostingClassifier

        data = np.random.default_rng(0).normal(size=(600, 300))
        boosted = HistGradientBoostingClassifier(max_iter=3, random_state=0)
        boosted.fit(data[:, :8], data[:, 0] > 0)
        words = self.tokenizer(["a small lab", "with two GPUs"], return_tensors="pt", padding=True)
        with torch.no_grad():
            embedded = self.model(**words).last_hidden_state[:, 0]
        return {
            "numpy": (data.T @ data).sum().item(),
            "sklearn": boosted.predict_proba(data[:5, :8]).tolist(),
            "torch": (torch.from_numpy(data).T @ torch.from_numpy(data)).sum().item(),
            "model": embedded.tolist(),
            "threads": torch.get_num_threads(),
            "seeded": self.seeded.random(),
        }

    @hostd.method()
    def run(self):
        import random

        import numpy as np
        import torch

        drawn = random.random(), np.random.rand(), self.own.random(), torch.rand(1).item()
        return self.compute(), drawn, os.uname().nodename != LOADED_IN
