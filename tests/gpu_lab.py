"""A host with simulated GPUs and three users' jobs on it: for tests and pictures of the web UI."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess
from tests.fakes.nvidia_host import build_nvml, with_driver

GPUS = 4
TRAIN = """
import math, os, pathlib, time
kept = []
for epoch in range(1, 100_000):
    kept = kept[-40:] + [os.urandom(2**20)]
    busy_until = time.monotonic() + 0.1 + 0.08 * math.sin(epoch / 3)
    while time.monotonic() < busy_until:
        pass
    print(f"epoch {epoch}: loss {2.3 / math.sqrt(epoch):.4f}")
    pathlib.Path("checkpoint.pt").write_text(str(epoch))
    time.sleep(1)
"""
SWEEP = """
import os, pathlib, sys
index = int(os.environ["HOSTD_ARRAY_INDEX"])
pathlib.Path(os.environ["HOSTD_OUTPUT"], "loss.csv").write_text(f"seed,loss\\n{index},0.31\\n")
print("diverged" if index == 2 else "loss 0.31")
sys.exit(3 if index == 2 else 0)
"""
LONG_COMMAND = (
    "python3 train.py --model vit_large_patch16_224 --data /data/imagenet --batch-size 256"
    " --lr 0.001 --weight-decay 0.05 --warmup-epochs 20 --label-smoothing 0.1 --mixup 0.8"
)


def give_gpus(host: DaemonProcess, directory: Path) -> None:
    """Let a daemon that has not started find GPUs, which NVML says are half busy."""
    directory.mkdir(exist_ok=True)
    library = build_nvml(directory).parent
    driver = with_driver(directory / "driver", ["NVIDIA H100 80GB HBM3"] * GPUS)
    host.prefix = [*driver, "env", f"LD_LIBRARY_PATH={library}"]


class Users:
    """Ada, Bob and Cleo, who submit with their tokens; Ada and Bob are a group."""

    def __init__(self, host: DaemonProcess, directory: Path) -> None:
        self.host, self.directory, self.tokens = host, directory, {}
        directory.mkdir(exist_ok=True)
        (directory / "train.py").write_text(TRAIN)
        (directory / "sweep.py").write_text(SWEEP)
        self.url = self.api("GET", "status")["url"]
        for name in ("ada", "bob", "cleo"):
            self.api("POST", "users", {"name": name, "role": "user"})
            self.tokens[name] = self.api("POST", "tokens", {"user": name})["token"]
        self.api("PATCH", "shares/groups/vision", {})
        for name in ("ada", "bob"):
            self.api("PATCH", f"shares/users/{name}", {"group": "vision"})

    def api(self, method: str, path: str, body: object = None) -> Any:
        return self.host.client().request(method, f"/api/v1/{path}", body)

    def hostctl(self, user: str, *words: str) -> str:
        env = {"HOSTD_SOCKET": "", "HOSTD_URL": self.url, "HOSTD_TOKEN": self.tokens[user]}
        done = self.host.hostctl(*words, env=env, cwd=self.directory, timeout_s=600)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def submit(self, user: str, name: str, options: str) -> str:
        return self.hostctl(user, "submit", "--name", name, *options.split())

    def wait(self, job_id: str, state: str) -> None:
        wait_for(f"{job_id} {state}", lambda: self.api("GET", f"jobs/{job_id}")["state"] == state)

    def fill_queue(self) -> dict[str, str]:
        """The ids by name: an array has failed, two jobs hold three GPUs, the others wait."""
        ids = {"seeds": self.submit("cleo", "seeds", "--array 0-3 --cpu 0.25 python3 sweep.py")}
        self.wait(ids["seeds"], "failed")
        for user, name, options in (
            ("ada", "resnet", "--gpus 2 --time 3d python3 train.py --lr 0.1"),
            ("bob", "vit-large", f"--gpus 1 --memory 1G --time 8h {LONG_COMMAND}"),
            ("bob", "ablation", "--gpus H100:2 --array 0-99%8 --time 2h python3 train.py"),
            ("cleo", "diffusion", "--gpus 4 --time 12h python3 train.py"),
        ):
            ids[name] = self.submit(user, name, f"--cpu 0.25 {options}")
            self.wait(ids[name], "running" if name in ("resnet", "vit-large") else "queued")
        after = f"--dependency afterok:{ids['resnet']} python3 train.py --evaluate"
        return {**ids, "evaluate": self.submit("ada", "evaluate", after)}
