"""Models on simulated GPUs: vLLM is the default there, and makes way for a job.

vLLM itself cannot run without a real GPU, so a stand-in takes its name and tells its arguments.
"""

import json
from pathlib import Path

import pytest

from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.fakes import model_engine
from tests.gpu_lab import GPUS, give_gpus
from tests.model_lab import chat, client_of, serve, states
from tests.unix_accounts import person

pytestmark = pytest.mark.takes_turns

VLLM = """#!/bin/sh
mkdir -p "$VLLM_CACHE_ROOT"; echo >> "$VLLM_CACHE_ROOT/starts"
exec python /model/engine.py "$* on $(ls /dev/nvidia[0-9]* | wc -l), start $(wc -l < "$VLLM_CACHE_ROOT/starts")"
"""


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
            " --host 127.0.0.1 --port 8000 on 1, start 1"
        )
        ada.run(*take_all).check_returncode()
        assert states(ada) == {"chat": "asleep"}
        assert arguments().endswith("on 1, start 2")


@pytest.mark.long
def test_the_nvcc_of_vllm_s_image_builds_a_kernel_as_flashinfer_does(daemon, tmp_path):
    (tmp_path / "k.cu").write_text("#include <cuda/std/cstdint>\n__global__ void k() {}\n")
    (tmp_path / "app.py").write_text("""
import hostd
from hostd.sdk.serving.vllm_kernels import INSTALL_NVCC
image = hostd.Image.debian_slim().pip_install("cuda-toolkit[cudart]==13.0.*")
app = hostd.App("nvcc", image=image.run_commands(INSTALL_NVCC))
@app.function()
def f(): ...
""")
    built = daemon.hostctl("build", "app.py", cwd=tmp_path, timeout_s=900)
    assert built.returncode == 0, built.stderr
    script = (
        "/usr/local/cuda/bin/nvcc -arch=sm_90 -Xcompiler -fPIC -c k.cu"
        " && c++ -shared k.o -L/usr/local/cuda/lib64 -lcudart -o k.so"
    )
    words = ("submit", "--wait", "--image", built.stdout.split()[0], "sh", "-c", script)
    done = daemon.hostctl(*words, cwd=tmp_path, timeout_s=600)
    assert done.returncode == 0, done.stdout + done.stderr
