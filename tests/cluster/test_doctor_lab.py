"""All of ``doctor --lab`` on two hosts, with PyTorch's CPU build, gloo and llama.cpp."""

import re

import pytest

from tests.cluster.lab import wait_for
from tests.support.gpu_hosts import GPUHosts, failures

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.root,
    pytest.mark.long,
    pytest.mark.timeout(3_600),
    pytest.mark.whole_image,
]


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with GPUHosts(tmp_path_factory.mktemp("acceptance"), installs=True) as lab:
        yield lab


@pytest.fixture(scope="module")
def broken(lab):
    """Name an image whose PyTorch finds no compiler, and whose all-reduce loses its data."""
    image = re.search(r"im-\w+", lab.doctor("--only=install")["items"][0]["found"])[0]
    lab.run("image", "name", image, "with-torch")
    (lab.work / "broken").mkdir()
    (lab.work / "broken/Dockerfile").write_text(
        "FROM with-torch\nRUN rm /usr/bin/g++ && echo 'all_reduce = lambda tensor: None' >>"
        " $(python -c 'import site; print(site.getsitepackages()[0])')/torch/distributed/__init__.py"
    )
    lab.run("build", "broken", "--name", "broken")
    return "--image=broken"


def test_a_healthy_lab_passes_and_the_report_says_what_was_simulated(lab):
    with lab.registry():
        steps = lab.doctor("--skip=model,extension", env=lab.with_slurm())["steps"]
    assert steps.pop("live-volume").startswith("passed")  # This kernel may have no NFS.
    assert steps.pop("reduce-cards") == "passed in part"  # The second host has one GPU.
    assert set(steps.values()) == {"passed"}, lab.report
    assert "is simulated" in lab.report
    assert "the CPU build of PyTorch, gloo and llama.cpp" in lab.report
    assert lab.report.count("trains with torch.compile and a DataLoader") == 3
    assert len(re.findall(r"gloo over TCP, [\d.]+ GB/s", lab.report)) == 2
    assert "could not be removed" not in lab.report
    wait_for("the end of its work", lambda: not lab.leftovers())


def test_a_pytorch_that_would_fall_back_to_the_processor(lab, broken):
    found = lab.doctor("--only=torch", "--device=cuda", broken, status=1)
    assert "torch.cuda.is_available() is False" in failures(found)


def test_an_image_without_a_compiler(lab, broken):
    assert "needs gcc and g++" in failures(lab.doctor("--only=torch", broken, status=1))


@pytest.mark.parametrize("step", ["reduce-cards", "reduce-hosts"])
def test_an_all_reduce_that_loses_data(lab, broken, step):
    assert "gives wrong sums" in failures(lab.doctor("--only", step, broken, status=1))


def test_a_model_answers_sleeps_and_wakes(lab):
    lab.run("host", "cordon", lab.names[1])  # Its network has no route to the hub.
    try:
        assert lab.doctor("--only=model")["steps"] == {"model": "passed"}
    finally:
        lab.run("host", "uncordon", lab.names[1])
    assert "llama.cpp starts on the CPU" in lab.report
    assert "wakes and answers" in lab.report
    assert lab.leftovers() == []


def test_an_engine_that_cannot_load_its_model(lab):
    (lab.work / "m.gguf").write_bytes(b"GGUF" + bytes(100))
    lab.run("volume", "create", "damaged")
    lab.run("volume", "put", "damaged", "m.gguf", "m.gguf")
    found = lab.doctor("--only=model", "--model=volume:damaged/m.gguf", status=1)
    assert "the model answers with status 50" in failures(found)
    assert "failed to load model" in lab.report
    assert lab.get("models") == []
