"""A task that downloads a model into a cache that others share. It brings its own hub."""

import os
import sys
import time
from pathlib import Path

from model_hub import ModelHub

FILES = {"config.json": b'{"layers": 2}', "model.safetensors": bytes(range(256)) * 20_000}

started, tasks = Path(sys.argv[1]), int(sys.argv[2])
(started / os.environ["HOSTD_CONTAINER_ID"]).touch()
while len(os.listdir(started)) < tasks:  # Each has begun with an empty cache by then.
    time.sleep(0.05)

with ModelHub() as hub:
    hub.add("lab/model", FILES)
    hub.repositories["lab/model"].commits = {"c" * 40: FILES}
    hub.bytes_per_s = 700_000  # A background commit meets the unfinished download.
    os.environ |= {
        "HF_ENDPOINT": hub.url,
        "HF_HUB_DISABLE_XET": "1",
        "HF_HUB_DISABLE_TELEMETRY": "1",
    }

    from huggingface_hub import snapshot_download

    place = Path(snapshot_download("lab/model", cache_dir="/v/hub"))
    assert {each.name: each.read_bytes() for each in place.iterdir()} == FILES
