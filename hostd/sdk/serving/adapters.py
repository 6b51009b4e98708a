"""Reads the settings of a LoRA adapter that PEFT has saved. Pure.

An engine ignores the settings that it does not know, and then answers unlike the model that was
trained. So only plain LoRA is served, and every other variant has to be merged into its base first.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from hostd.errors import InvalidError

CONFIG, TEMPLATE, CONVERTED = "adapter_config.json", "chat_template.jinja", "adapter.gguf"
WEIGHT_FILES = ("adapter_model.safetensors", "adapter_model.bin")
MERGE = "merge it with PEFT's merge_and_unload(), and serve what save_pretrained then writes"
_VARIANTS = (
    *("use_dora", "use_qalora", "use_bdlora", "lora_bias", "rank_pattern", "alpha_pattern"),
    *("layer_replication", "trainable_token_indices", "alora_invocation_tokens"),
    *("arrow_config", "kasa_config"),
)
_PLAIN_BEGINNINGS = ("gaussian", "eva", "orthogonal", "mica", "lora_ga")
"""With any other ``init_lora_weights``, such as PiSSA, PEFT also changes the base's weights."""
_HEADS = frozenset({"classifier", "score"})
"""These are the only whole modules of an adapter that vLLM loads."""
_VLLM_RANKS = (8, 16, 32, 64, 128, 256, 320, 512)
_HUB_NAME = re.compile(r"\w[\w.-]*(/\w[\w.-]*)?", re.ASCII)
_HUB_SNAPSHOT = re.compile(r".*/models--([\w.-]+?)--([\w.-]+)/snapshots/([0-9a-f]{40})/?")

Config = Mapping[str, Any]


@dataclass(frozen=True)
class Adapter:
    """An adapter as its engine loads it. The paths are in the volume of its base model."""

    path: str
    rank: int = 0
    """The rank of the adapter's matrices. It is 0 for a GGUF file, whose engine needs none."""
    template: str = ""
    """The path of the chat template with which it was trained, if it has one."""
    has_tokenizer: bool = False


def read_config(content: bytes) -> Config:
    """Return the settings of an adapter. Raises InvalidError unless it is plain LoRA."""
    try:
        config = json.loads(content)
    except (ValueError, RecursionError) as error:
        raise InvalidError(f"{CONFIG} is not JSON: {error}") from None
    if not isinstance(config, dict):
        raise InvalidError(f"{CONFIG} is not a JSON object")
    if config.get("peft_type", "LORA") != "LORA":
        raise _unsupported(config, "peft_type")
    for key, kinds in (("r", (int,)), ("lora_alpha", (int, float))):
        if type(config.get(key)) not in kinds or not config[key] > 0:
            raise InvalidError(f"{CONFIG} needs a positive number as {key}")
    for key in _VARIANTS:
        if config.get(key):
            raise _unsupported(config, key)
    if config.get("bias") not in (None, "none"):
        raise _unsupported(config, "bias")
    beginning = config.get("init_lora_weights")
    if isinstance(beginning, str) and beginning.lower() not in _PLAIN_BEGINNINGS:
        raise _unsupported(config, "init_lora_weights")
    whole = config.get("modules_to_save") or []
    if not isinstance(whole, list) or not _HEADS.issuperset(map(str, whole)):
        raise _unsupported(config, "modules_to_save")
    return config


def _unsupported(config: Config, key: str, engine: str = "an engine") -> InvalidError:
    text = f"the adapter has {key}={config[key]!r:.80}, which {engine} may not apply as PEFT does"
    return InvalidError(text, hint=MERGE)


def base_of(config: Config) -> str:
    """Return the ``hf:`` source of an adapter's base. Raises InvalidError if it is elsewhere."""
    name = str(config.get("base_model_name_or_path") or "")
    if snapshot := _HUB_SNAPSHOT.fullmatch(name):
        return "hf:{}/{}@{}".format(*snapshot.groups())
    if not _HUB_NAME.fullmatch(name):
        said = f"was trained on the directory {name!r:.200}" if name else "names no base model"
        hint = "name that model with --base, as in --base volume:NAME/PATH"
        raise InvalidError(f"the adapter {said}", hint=hint)
    return f"hf:{name}@{config['revision']}" if config.get("revision") else f"hf:{name}"


def vllm_rank(rank: int) -> int:
    """Return the smallest ``--max-lora-rank`` that holds an adapter. Raises InvalidError."""
    if rank > max(_VLLM_RANKS):
        text = f"the adapter has rank {rank}, and vLLM takes {max(_VLLM_RANKS)} at most"
        raise InvalidError(text, hint=MERGE)
    return min(each for each in _VLLM_RANKS if each >= rank)


def check_for_sglang(config: Config) -> None:
    """Raise InvalidError for rsLoRA, which SGLang scales like plain LoRA."""
    if config.get("use_rslora"):
        raise _unsupported(config, "use_rslora", "SGLang")


def for_llama_cpp(config: Config) -> Config:
    """Return the settings with which llama.cpp's converter gives PEFT's results.

    Raises:
        InvalidError: there are none. The converter leaves out whole modules, and transposes the
            adapter of a model like GPT-2, although only that model's own weights need it.
    """
    for key in ("modules_to_save", "fan_in_fan_out", "target_parameters"):
        if config.get(key):
            raise _unsupported(config, key, "llama.cpp")
    if not config.get("use_rslora"):
        return config
    # llama.cpp always scales by alpha / r, and rsLoRA scales by alpha / sqrt(r).
    alpha = config["lora_alpha"] * math.sqrt(config["r"])
    return {**config, "use_rslora": False, "lora_alpha": alpha}
