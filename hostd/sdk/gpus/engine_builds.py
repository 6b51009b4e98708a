"""Chooses the build of a model's engine that the lab's drivers and GPUs can run."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from hostd.errors import InvalidError
from hostd.sdk.api import API, routes
from hostd.sdk.api.replies import GPU, GPUInfo
from hostd.sdk.image import Image
from hostd.shared import cuda
from hostd.shared.cuda import Build, Card
from hostd.shared.gpu_kinds import is_kind

VLLM_VERSIONS = {13: "0.36.0", 12: "0.32.0"}
"""The release for each major version of CUDA. vLLM's guide names the last one for CUDA 12."""
VLLM_INDEX = "https://wheels.vllm.ai"
LLAMA_CPP_PACKAGE = "llama.cpp[version='>=9222',build='{build}*']"
_CUDA = {13: (13, 0), 12: (12, 9)}
"""Both engines are published for these versions."""


def card_of(gpu: GPU | GPUInfo) -> Card:
    """Return what the rules of CUDA need to know about a GPU."""
    return Card(gpu["model"], gpu["driver_version"], gpu["cuda_version"], gpu["compute_capability"])


def cards_for(api: API, wish: str, hosts: Sequence[str]) -> set[Card]:
    """Return the sorts of GPU on which work with these options may run."""
    kind = wish.partition(":")[0].upper()
    names = {each["id"]: each["models"] for each in api.call(routes.list_names())["items"]}
    return {
        card_of(each)
        for each in api.call(routes.list_gpus())["items"]
        if (not hosts or each["host"] in hosts or each["host_id"] in hosts)
        and (each["model"] in names[kind] if kind in names else is_kind(each["model"], kind))
    }


def _obstacle(major: int, card: Card, *, is_vllm: bool) -> str:
    # vLLM runs where its PyTorch does.
    build = Build(cuda.TORCH if is_vllm else "llama.cpp", _CUDA[major], cuda.TORCH_VERSION)
    return cuda.obstacle(build, card)


def runs_vllm(cards: Iterable[Card]) -> bool:
    """Return whether some build of vLLM runs on one of these GPUs, or no GPU is known."""
    found = [_obstacle(min(_CUDA), each, is_vllm=True) for each in cards]
    return not (found and all(found))


def choose_cuda(cards: Collection[Card], *, is_vllm: bool) -> tuple[int, str]:
    """Return the newest major version of CUDA of those whose build runs on the most of these GPUs.

    The second result says why the current version was not chosen, if so.

    Raises:
        InvalidError: no build runs on any of them.
    """
    found = {
        major: sorted(filter(None, (_obstacle(major, each, is_vllm=is_vllm) for each in cards)))
        for major in _CUDA
    }
    major = min(found, key=lambda each: len(found[each]))
    if cards and len(found[major]) == len(cards):
        hint = f"ask an admin for {cuda.newer_driver(min(_CUDA))}, or give --gpus 0 or --image"
        if not all(_obstacle(min(_CUDA), each, is_vllm=False) for each in cards):
            hint = "--engine llama.cpp runs on them"
        engine, why = "vLLM" if is_vllm else "llama.cpp", found[min(_CUDA)][0]
        raise InvalidError(f"no build of {engine} runs on these GPUs: {why}", hint=hint)
    return major, min(set(found[cuda.CURRENT_CUDA]) - set(found[major]), default="")


def ptx_warning(cards: Iterable[Card], major: int) -> str:
    """Return why some models will fail under vLLM on these GPUs, or an empty text.

    Its FlashAttention 2 has machine code for compute capability 8 alone, and PTX for later GPUs.
    """
    build = Build("vLLM", _CUDA[major])
    for card in sorted(cards):
        needs_ptx = cuda.numbers(card.compute_capability) >= cuda.HOPPER
        if needs_ptx and not cuda.compiles_ptx(build, card) and not cuda.obstacle(build, card):
            return (
                f"{card.model} ({card.driver_in_words()}) cannot compile this build's PTX, so some"
                ' models fail there with "unsupported toolchain"; ask an admin for'
                f" {cuda.newer_driver(cuda.CURRENT_CUDA)}, or give an --image for CUDA"
                f" {card.cuda_version}"
            )
    return ""


def vllm_image(major: int) -> Image:
    """Return an image with vLLM for a major version of CUDA, as its guide installs it."""
    version = VLLM_VERSIONS[major]
    if major == cuda.CURRENT_CUDA:
        return Image.debian_slim().pip_install(f"vllm=={version}")
    tag = "cu{}{}".format(*_CUDA[major])
    return Image.debian_slim().uv_pip_install(
        f"vllm=={version}",
        extra_index_url=f"{VLLM_INDEX}/{version}/{tag}",
        extra_options=f"--torch-backend={tag}",
    )


def llama_cpp_image(major: int | None) -> Image:
    """Return an image with conda-forge's llama.cpp for a major version of CUDA, or for the CPU."""
    if major is None:
        return Image.debian_slim().micromamba_install(LLAMA_CPP_PACKAGE.format(build="cpu"))
    # The solver would otherwise go by the driver of the host that happens to build the image.
    return Image.debian_slim().micromamba_install(
        LLAMA_CPP_PACKAGE.format(build=f"cuda{major}"),
        env={"CONDA_OVERRIDE_CUDA": cuda.dotted(_CUDA[major])},
    )
