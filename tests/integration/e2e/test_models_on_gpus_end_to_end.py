"""Models on simulated GPUs: vLLM is the default there, and makes way for a job.

vLLM itself cannot run without a real GPU, so a stand-in takes its name and tells its arguments.
"""

import json
from pathlib import Path

from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.fakes import model_engine
from tests.gpu_lab import GPUS, give_gpus
from tests.model_lab import chat, client_of, serve, states
from tests.unix_accounts import person

VLLM = '#!/bin/sh\nexec python /model/engine.py "$* on $(ls /dev/nvidia[0-9]* | wc -l)"\n'


def test_a_model_gets_vllm_and_a_gpu_and_gives_it_to_a_job(tmp_path):
    (files := tmp_path / "files").mkdir()
    (files / "engine.py").write_bytes(Path(model_engine.__file__).read_bytes())
    (files / "vllm").write_text(VLLM)
    (files / "vllm").chmod(0o755)
    ports = {f"{name}.listen": f"127.0.0.1:{free_port()}" for name in ("api", "web")}
    daemon = DaemonProcess(shared_data_dir(), **ports)
    give_gpus(daemon, tmp_path / "gpus")
    with daemon, person(daemon, "ada") as ada, client_of(ada) as client:
        ada.run("volume", "create", "chat").check_returncode()
        for each in files.iterdir():
            ada.run("volume", "put", "chat", each, each.name).check_returncode()
        take_all = ("-q", "submit", "--no-files", "--wait", "--gpus", GPUS, "printenv")
        image = ada.run(*take_all, "HOSTD_IMAGE_ID").stdout.strip()
        path = "PATH=/model:/usr/local/bin:/usr/bin:/bin"
        serve(ada, "volume:chat", "--image", image, "--env", path, "--", "--max-model-len", 64)

        def arguments():
            return json.loads(chat(client, "chat").choices[0].message.content)["word"]

        assert arguments() == (
            "serve /model --served-model-name chat --tensor-parallel-size 1 --max-model-len 64"
            " --host 127.0.0.1 --port 8000 on 1"
        )
        ada.run(*take_all).check_returncode()
        assert states(ada) == {"chat": "asleep"}
        assert arguments().endswith("on 1")
