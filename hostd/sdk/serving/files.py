"""Chooses the files of a repository that an engine needs. Pure.

An engine that misses a file may still answer, but wrongly. So a file is left behind only if it is
known to be needless: the same weights in another format, the state of a training run, or media.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Sequence
from fnmatch import fnmatchcase

from hostd.errors import InvalidError

USUAL_QUANTIZATION = "q4_k_m"
_SHARD = re.compile(r"-\d{5}-of-\d{5}(?=\.\w+$)")
_WEIGHTS = re.compile(r"(\.safetensors|(pytorch|adapter)_model[^/]*\.bin)$")
_NEEDLESS = re.compile(
    r"""(^|/)(\.|(onnx|openvino|coreml|metal|original|runs|checkpoint-\d+|global_step\d+)/)
    |(^|/)(optimizer|scheduler|scaler|rng_state|training_args)[^/]*\.(pt|pth|bin)$
    |(^|/)(openvino_|events\.out\.|ggml-)|\.(onnx|mlpackage/|ckpt)
    |\.(gguf|h5|msgpack|ot|ort|tflite|mlmodel|nemo|llamafile|md|pdf|png|jpe?g|gif|svg|webp|mp4)$""",
    re.VERBOSE | re.IGNORECASE,
)


def gguf_files(names: Sequence[str]) -> list[str]:
    """Return the shards of the one GGUF model among these files, in order; none if there is none.

    Raises:
        InvalidError: there are several, and none has the usual quantization.
    """
    models: dict[str, list[str]] = {}
    for name in sorted(names):
        if name.endswith(".gguf") and not _is_projector(name):
            models.setdefault(_SHARD.sub("", name), []).append(name)
    usual = [name for name in models if USUAL_QUANTIZATION in name.lower()]
    if len(models) > 1 and len(usual) != 1:
        raise InvalidError(
            f"there are {len(models)} GGUF models: {', '.join(list(models)[:20])}",
            hint="name one: --include GLOB for the hub, or its path in a volume or a job",
        )
    return models[(usual or list(models))[0]] if models else []


def shards_of(name: str, names: Sequence[str]) -> list[str]:
    """Return the files that are parts of the same weights as this one, which is among them."""
    return [each for each in names if _SHARD.sub("", each) == _SHARD.sub("", name)]


def is_needless(name: str) -> bool:
    """Return whether no engine reads this file of a directory that Transformers has saved."""
    return _NEEDLESS.search(name) is not None


def projector_of(names: Sequence[str]) -> str:
    """Return the file with which llama.cpp reads images and sound, in F16 if there is a choice."""
    found = sorted(filter(_is_projector, names))
    usual = [each for each in found if re.search(r"(?i)(?<!b)fp?16", each)]
    return next(iter(usual or found), "")


def wanted_files(names: Sequence[str], include: Sequence[str]) -> list[str]:
    """Return what an engine needs of a repository, which may have its weights in several formats.

    Raises:
        InvalidError: it has no weights, or ``include`` matches nothing.
    """
    if include:
        if not (chosen := [e for e in names if any(fnmatchcase(e, glob) for glob in include)]):
            raise InvalidError(f"no file matches --include {' '.join(include)}")
        return _with_projector(chosen, names)
    useful = [each for each in names if not is_needless(each)]
    safe = {_stem(each) for each in useful if each.endswith(".safetensors")}
    useful = [each for each in useful if not _has_safe_twin(each, safe)]
    weights = [each for each in useful if _WEIGHTS.search(each)]
    if all("/" in each for each in weights) and (chosen := gguf_files(names)):
        return _with_projector(chosen, names)
    if not weights:
        raise InvalidError("the repository has no safetensors, PyTorch or GGUF weights")
    return list(dict.fromkeys((*weights, *useful)))


def _is_projector(name: str) -> bool:
    return name.endswith(".gguf") and "mmproj" in posixpath.basename(name).lower()


def _with_projector(chosen: list[str], names: Sequence[str]) -> list[str]:
    lacks_one = any(each.endswith(".gguf") for each in chosen) and not projector_of(chosen)
    return [*chosen, projector] if lacks_one and (projector := projector_of(names)) else chosen


def _stem(name: str) -> str:
    return posixpath.splitext(_SHARD.sub("", name))[0]


def _has_safe_twin(name: str, safe: Collection[str]) -> bool:
    """Return whether pickled weights also exist as safetensors, whose stems are given."""
    if not name.endswith((".bin", ".pt", ".pth")):
        return False
    folder, base = posixpath.split(name)
    if base.startswith(("pytorch_model", "consolidated")):
        return any(
            posixpath.dirname(each) == folder and "adapter" not in posixpath.basename(each)
            for each in safe
        )
    return _stem(name) in safe
