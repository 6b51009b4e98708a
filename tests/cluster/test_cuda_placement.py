"""Two hosts with different drivers, and an image whose PyTorch only the newer one can run."""

import zipfile

import pytest

from hostd.sdk.api import API
from hostd.sdk.gpus.engine_builds import cards_for, choose_cuda
from tests.support.gpu_hosts import GPUHosts

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long, pytest.mark.whole_image]

WHICH_GPU = ("--no-files", "--wait", "--gpus", 1, "printenv", "NVIDIA_VISIBLE_DEVICES")


def write_torch(directory, cuda):
    """Write a wheel that has only the file in which PyTorch names its CUDA."""
    version = f"2.14.1+cu{cuda.replace('.', '')}"
    with zipfile.ZipFile(directory / f"torch-{version}-py3-none-any.whl", "w") as wheel:
        info = f"torch-{version}.dist-info"
        wheel.writestr("torch/version.py", f"__version__ = '{version}'\ncuda: str = '{cuda}'\n")
        wheel.writestr(
            f"{info}/METADATA", f"Metadata-Version: 2.1\nName: torch\nVersion: {version}"
        )
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        wheel.writestr(f"{info}/RECORD", "")


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with GPUHosts(tmp_path_factory.mktemp("cuda")) as lab:
        (lab.work / "wheels").mkdir()
        for cuda in ("12.6", "13.0"):
            write_torch(lab.work / "wheels", cuda)
        (lab.work / "app.py").write_text("""import os, hostd
image = (
    hostd.Image.debian_slim()
    .add_local_dir("wheels", "/wheels", copy=True)
    .env({"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": "/wheels"})
    .run_commands("pip install torch==2.14.1+cu130")
)
app = hostd.App("cuda")

@app.function(image=image, gpu="any")
def main():
    return os.environ["NVIDIA_VISIBLE_DEVICES"]
""")
        lab.run("build", "app.py", "--name", "cu130")
        # With one free GPU on each host, the leader would get all other work.
        lab.run(
            "submit", "--no-files", "--gpus", 1, "--cpu", 0.1, "--host", lab.names[0], "sleep", 900
        )
        yield lab


@pytest.mark.parametrize("command", ["gpu", "host list", "doctor"])
def test_the_drivers_are_shown(lab, command):
    shown = lab.old.hostctl(*command.split(), timeout_s=280).stdout
    for fact in ("570.10", "12.8", "580.65", "13.0"):
        assert fact in shown


@pytest.mark.parametrize("wish", ["any:1", "h100", "B200:1"])
def test_an_engine_is_built_for_the_hosts_that_its_model_may_get(lab, wish):
    lab.run("gpu", "map", "B200", "H100")
    api = API(lab.old.client())
    assert choose_cuda(cards_for(api, wish, ()), is_vllm=True)[0] == 12
    assert choose_cuda(cards_for(api, wish, lab.names[1:]), is_vllm=True)[0] == 13


def test_a_function_goes_to_the_newer_driver(lab):
    assert "000200" in lab.run("run", "app.py").stdout


def test_a_job_goes_to_the_newer_driver(lab):
    done = lab.run("submit", "--image", "cu130", *WHICH_GPU)
    assert "000200" in done.stdout
    assert "so it takes only the other GPUs" in done.stderr


def test_the_line_in_the_warning_mends_the_job(lab):
    there = ("submit", "--image", "cu130", "--host", lab.names[0])
    warning = lab.run(*there, *WHICH_GPU).stderr
    assert "warning: its image has PyTorch 2.14.1 for CUDA 13.0, which cannot run on" in warning
    line = warning.partition('--setup "')[2].partition('"')[0]
    assert "cannot run on" not in lab.run(*there, "--setup", line, *WHICH_GPU[1:]).stderr


def test_what_a_workspace_has_installed_counts_for_its_jobs(lab):
    lab.run("workspace", "create", "dev", "--image", "cu130")
    job = ("submit", "--workspace", "dev", "--cpu", 0.1, "--gpus", 1)
    assert "cannot run on" in lab.run(*job, "sleep", 900).stderr
    lab.run("exec", "dev", "--", "pip", "install", "torch==2.14.1+cu126")
    assert "00010" in lab.run(*job, "--wait", *WHICH_GPU[-2:]).stdout
