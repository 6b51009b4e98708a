"""``hostctl model serve`` chooses the build of an engine by the drivers and GPUs that it may get."""

from unittest import mock

import pytest

from hostd.errors import InvalidError
from hostd.sdk import model_engine
from hostd.sdk.gpus import vllm_memory
from hostd.sdk.gpus.engine_builds import (
    choose_cuda,
    llama_cpp_image,
    ptx_warning,
    runs_vllm,
    vllm_image,
)
from hostd.sdk.projects.building import _Builder
from hostd.shared.cuda import Card
from tests.fakes.nvidia_host import build_nvml

OLD = Card("NVIDIA H100", "570.10", "12.8", "9.0")
NEW = Card("NVIDIA H100", "580.65", "13.0", "9.0")
VOLTA = Card("Tesla V100", "580.65", "13.0", "7.0")


@pytest.mark.parametrize(
    ("cards", "is_vllm", "major"),
    [
        ([], True, 13),
        ([NEW], True, 13),
        ([OLD], True, 12),
        ([NEW, OLD], True, 12),
        ([NEW, VOLTA], True, 13),
        ([NEW, VOLTA], False, 12),
    ],
)
def test_the_newest_build_for_the_most_gpus_is_chosen(cards, is_vllm, major):
    chosen, why = choose_cuda(cards, is_vllm=is_vllm)
    assert chosen == major
    assert bool(why) == (major == 12)


@pytest.mark.parametrize(
    ("card", "hint"),
    [(VOLTA, "--engine llama.cpp"), (Card("Tesla T4", "470.82", "11.4", "7.5"), "driver 525")],
)
def test_an_engine_that_runs_nowhere_is_refused(card, hint):
    assert not runs_vllm([card])
    with pytest.raises(InvalidError, match="no build of vLLM") as refused:
        choose_cuda([card], is_vllm=True)
    assert hint in refused.value.hint


def test_the_images_for_cuda_12_name_its_builds():
    assert "0.32.0/cu129" in str(vllm_image(12).steps)
    assert "cuda12*" in str(llama_cpp_image(12).steps)


def test_a_driver_that_cannot_compile_vllms_ptx_is_named():
    assert "driver 570.10" in ptx_warning([NEW, OLD], 12)
    assert ptx_warning([NEW, OLD._replace(compute_capability="8.6")], 12) == ""


@pytest.mark.parametrize(
    ("words", "gibibytes", "share"),
    [
        ([], [(8, 0)], []),
        ([], [(79, 1)], []),
        ([], [(24, 0), (22, 2)], ["0.87"]),
        (["--gpu_memory_utilization=0.5"], [(22, 2)], []),
        (["--config", "own.yaml"], [(22, 2)], []),
    ],
)
def test_vllm_leaves_a_desktop_its_memory(words, gibibytes, share):
    gpus = [vllm_memory.Memory(free << 30, used << 30) for free, used in gibibytes]
    assert vllm_memory.share_options(["vllm", "serve", *words], gpus)[1:] == share


def test_the_engine_asks_the_driver_what_is_free(tmp_path, monkeypatch):
    monkeypatch.setattr(vllm_memory, "NVML", str(build_nvml(tmp_path)))  # 48 of 79 GiB are free.
    monkeypatch.setenv("NVIDIA_VISIBLE_DEVICES", "GPU-1")
    monkeypatch.setenv("HOSTD_MODEL_ENGINE", "vllm")
    monkeypatch.setenv(model_engine.COMMAND, '["vllm"]')
    with mock.patch("subprocess.Popen") as started:
        model_engine.serve()
    assert started.call_args.args[0] == ["vllm", "--gpu-memory-utilization", "0.59"]


@pytest.mark.parametrize(
    ("limit", "requested_mib", "share"),
    [
        ("max", "", "0.76"),
        (str(40 << 30), "", "0.36"),
        (str(2 << 30), "", "0.02"),
        ("max", str(20 << 10), "0.16"),
    ],
)
def test_vllm_on_a_gpu_without_own_memory_keeps_to_the_machine_and_to_its_limit(
    tmp_path, monkeypatch, limit, requested_mib, share
):
    monkeypatch.setattr(vllm_memory, "NVML", str(build_nvml(tmp_path)))
    (tmp_path / "GPU-1").write_text("unified 1 0 0\n")
    monkeypatch.setenv("HOSTD_GPU_MEMORY_MIB", requested_mib)
    (tmp_path / "meminfo").write_text(f"MemTotal: {100 << 20} kB\nMemAvailable: {95 << 20} kB\n")
    (tmp_path / "limit").write_text(limit)
    monkeypatch.setattr(vllm_memory, "MEMINFO", tmp_path / "meminfo")
    monkeypatch.setattr(vllm_memory, "LIMIT_FILES", [tmp_path / "limit"])
    monkeypatch.setenv("NVIDIA_VISIBLE_DEVICES", "GPU-1")
    assert vllm_memory.share_options(["vllm"], vllm_memory.read_memory())[1] == share


def test_conda_solves_for_an_old_card_under_a_new_driver():
    builder = mock.Mock(_gpus=[NEW._asdict(), VOLTA._asdict()])
    assert _Builder._cuda_version(builder, mock.Mock()) == "12.9"
