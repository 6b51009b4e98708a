"""Recognizes a LoRA adapter among a model's files, and brings it together with its base model."""

from __future__ import annotations

import posixpath
import re
from dataclasses import dataclass, replace

from hostd.cli.model.model_sources import Preparer, parse_source
from hostd.errors import ExecutionError, InvalidError
from hostd.sdk.serving import adapters
from hostd.sdk.serving.adapters import CONFIG, TEMPLATE, WEIGHT_FILES, Adapter, Config
from hostd.sdk.serving.files import gguf_files
from hostd.sdk.serving.model_app import LLAMA_CPP, OWN, VLLM, Serving, Weights, engine_command
from hostd.sdk.transfer.volume_reader import VolumeReader

NO_BASE = "none"
CONFIG_BYTES_MAX = 1 << 20
GGUF_HEAD_BYTES = 4_096
"""A GGUF file names its type among its first keys."""
_GGUF_ADAPTER = re.compile(rb"general\.type.{12}adapter", re.DOTALL)
_WHOLE_MODEL = re.compile(r"(model|pytorch_model|consolidated)[^/]*\.(safetensors|bin)")
_NEEDS_BASE = re.compile(
    r"sglang[. ](launch_server|serve)|vllm[. ](entrypoints|serve)|llama-server"
)
"""Any other command of a person may load an adapter's base by itself, as PEFT does."""


@dataclass(frozen=True)
class FoundAdapter:
    """An adapter where the person has it."""

    weights: Weights
    names: frozenset[str]
    """The names of the files in its directory."""
    config: Config | None
    """It is None for a GGUF file."""

    def base(self) -> str:
        """Return the source of the model on which it was trained. Raises InvalidError."""
        if self.config is None:
            hint = "name the model on which it was trained with --base"
            raise InvalidError(f"{self.weights.path} is an adapter", hint=hint)
        if "config.json" in self.names and any(map(_WHOLE_MODEL.fullmatch, self.names)):
            raise InvalidError(
                "the directory has both a whole model and an adapter",
                hint=f"--base {NO_BASE} serves the model alone, and --base SOURCE the adapter",
            )
        return adapters.base_of(self.config)


def adapter_to_serve(
    preparer: Preparer, serving: Serving, weights: Weights, base: str | None
) -> FoundAdapter | None:
    """Return the adapter that needs a base model, or None if the weights are served as they are.

    Raises:
        InvalidError: the engine would not apply it, or ``base`` is given for a whole model.
    """
    line = " ".join(serving.arguments)
    uses_path = "ADAPTER_PATH" in line and "ADAPTER_PATH" not in serving.env
    may_load_both = serving.engine == OWN and not (uses_path or _NEEDS_BASE.search(line))
    if base == NO_BASE or (base is None and may_load_both):
        return None
    if (found := _find_adapter(preparer, weights)) is None:
        if base is not None:
            raise InvalidError(f"--base is for an adapter, and {serving.source} has no {CONFIG}")
    elif found.config is not None or serving.engine != VLLM:  # GGUF may yet choose llama.cpp.
        _check_engine(serving, found)
    return found


def base_weights(preparer: Preparer, source: str) -> Weights:
    """Return the base model of an adapter. Raises InvalidError if that is no whole model."""
    try:
        weights = preparer.weights_of(parse_source(source), ())
    except ExecutionError as error:
        hint = f"{error.hint}; --base names another place of the base model"
        raise ExecutionError(f"the base model {source} could not be fetched", hint=hint) from None
    names = {posixpath.basename(path) for path, _, _ in preparer.files_of(weights)}
    if CONFIG in names and not any(map(_WHOLE_MODEL.fullmatch, names)):
        raise InvalidError(f"the base model {source} is itself an adapter", hint=adapters.MERGE)
    if "config.json" not in names and not any(each.endswith(".gguf") for each in names):
        raise InvalidError(f"the base model {source} has neither a config.json nor a GGUF file")
    return weights


def _find_adapter(preparer: Preparer, weights: Weights) -> FoundAdapter | None:
    """Return the adapter at a path, or None if it has a whole model.

    Raises:
        InvalidError: the adapter is incomplete, or no plain LoRA.
    """
    paths = [path for path, _, _ in preparer.files_of(weights)]
    names = frozenset(posixpath.basename(each) for each in paths)
    reader = VolumeReader(weights.volume)
    if paths == [weights.path] and not names.isdisjoint((CONFIG, *WEIGHT_FILES)):
        raise InvalidError(f"{weights.path} is a part of an adapter", hint="name its directory")
    if CONFIG in names:
        if names.isdisjoint(WEIGHT_FILES):
            hint = "name the directory that PEFT's save_pretrained has written"
            raise InvalidError(f"the adapter has no {WEIGHT_FILES[0]}", hint=hint)
        content = reader.read(posixpath.join(weights.path, CONFIG), 0, CONFIG_BYTES_MAX)
        return FoundAdapter(weights, names, adapters.read_config(content))
    if WEIGHT_FILES[0] in names and "config.json" not in names:
        raise InvalidError(f"the adapter has no {CONFIG}", hint="PEFT saves it with the weights")
    ggufs = [each for each in paths if each.endswith(".gguf")]
    if len(ggufs) == 1 and _GGUF_ADAPTER.search(reader.read(ggufs[0], 0, GGUF_HEAD_BYTES)):
        return FoundAdapter(Weights(weights.volume, ggufs[0]), names, None)
    return None


def _check_engine(serving: Serving, found: FoundAdapter) -> None:
    """Raise InvalidError if this engine would not apply the adapter as it was trained."""
    line = " ".join(serving.arguments)
    if found.config is None:
        if serving.engine == VLLM:
            raise InvalidError("vLLM loads no adapter in GGUF", hint="add --engine llama.cpp")
    elif serving.engine == LLAMA_CPP:
        adapters.for_llama_cpp(found.config)
    elif serving.engine == OWN and "sglang" in line:
        adapters.check_for_sglang(found.config)
    engine_command(serving, "", adapter=_as_it_is(found, found.weights.path))


def _as_it_is(found: FoundAdapter, path: str) -> Adapter:
    if found.config is None:
        return Adapter(path)
    has_vocabulary = not found.names.isdisjoint(("tokenizer.json", "tokenizer.model"))
    return Adapter(
        path,
        rank=found.config["r"],
        template=posixpath.join(path, TEMPLATE) if TEMPLATE in found.names else "",
        has_tokenizer=has_vocabulary and "tokenizer_config.json" in found.names,
    )


def with_adapter(
    preparer: Preparer, serving: Serving, base: Weights, found: FoundAdapter, gguf_type: str
) -> Weights:
    """Return the base model with its adapter, in the engine's format and in one volume.

    A served model keeps the version of one volume, so that neither part can change under it.
    """
    _check_engine(serving, found)
    if serving.engine == LLAMA_CPP and found.config is not None:
        is_gguf = bool(gguf_files([path for path, _, _ in preparer.files_of(base)]))
        folder = preparer.as_gguf_adapter(found.weights, None if is_gguf else base)
        made = {posixpath.basename(path) for path, _, _ in preparer.files_of(folder)}
        adapter = Adapter(
            f"{folder.path}/{adapters.CONVERTED}",
            template=f"{folder.path}/{TEMPLATE}" if TEMPLATE in made else "",
        )
        base = preparer.in_own_volume(preparer.as_gguf(base, gguf_type))
        return replace(base, adapter=adapter)
    if serving.engine == LLAMA_CPP:
        base = preparer.as_gguf(base, gguf_type)
    place = found.weights
    if place.volume.object_id != base.volume.object_id:
        place, base = preparer.in_own_volume(place), preparer.in_own_volume(base)
    return replace(base, adapter=_as_it_is(found, place.path))
