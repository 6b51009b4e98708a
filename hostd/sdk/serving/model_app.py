"""Builds the app that serves a model: an existing engine behind ``@web_server``. Sends nothing."""

from __future__ import annotations

import hashlib
import json
import math
import re
import types
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from hostd.errors import InvalidError
from hostd.sdk import model_engine
from hostd.sdk.app import App
from hostd.sdk.gpus import engine_builds
from hostd.sdk.image import Image
from hostd.sdk.image_entrypoint import VARIABLE
from hostd.sdk.marks import concurrent
from hostd.sdk.options import TIMEOUT_S_MAX
from hostd.sdk.serving.adapter_names import adapter_names
from hostd.sdk.serving.adapters import Adapter, vllm_rank
from hostd.sdk.serving.vllm_kernels import with_kernels
from hostd.sdk.submission.job_image import job_image
from hostd.sdk.volumes import Volume
from hostd.sdk.web import web_server
from hostd.shared.cuda import CURRENT_CUDA

VLLM, LLAMA_CPP, OWN = "vllm", "llama.cpp", "command"
MODEL_ROOT = "/model"
REQUESTS_AT_ONCE = 288
"""No engine gets more. That is 256 for a batch, and the rest for colleagues who pass it."""
NAME = re.compile(r"[A-Za-z0-9][\w.:-]{0,95}(/\w[\w.:-]{0,95})?", re.ASCII)


@dataclass(frozen=True)
class Weights:
    """A file or directory in a volume."""

    volume: Volume
    path: str
    projector: str = ""
    """The path of the file with which llama.cpp reads images and sound, if the model has one."""
    adapter: Adapter | None = None
    """With an adapter, that is what answers under the model's name."""


@dataclass(frozen=True)
class Serving:
    """What the person has asked for."""

    name: str
    source: str
    engine: str
    arguments: Sequence[str]
    """More of them for the engine; with ``OWN``, the whole command."""
    gpu: str | None
    cpu: float | None
    memory_mib: int | None
    hosts: Sequence[str]
    image: str | None
    pip: Sequence[str]
    env: Mapping[str, str]
    health_path: str
    idle_s: float
    startup_timeout_s: float
    min_containers: int
    max_containers: int
    cuda: int = CURRENT_CUDA
    """The major version of CUDA for which the engine is built, if it has GPUs."""
    runs_entrypoint: bool = False


def check_model_name(name: str) -> str:
    """Return a name by which requests can ask for a model. Raises InvalidError."""
    if not NAME.fullmatch(name):
        raise InvalidError(
            f"{name!r:.80} cannot be the name of a model",
            hint="--name takes letters, digits and _ . : - with at most one slash: lab/chat-7b",
        )
    return name


def stored_name(*words: str) -> str:
    """Return the name of a model's app or volume. The hash keeps similar models' names apart."""
    readable = re.sub(r"[^a-z0-9]+", "-", words[0].rpartition("/")[2].lower())[:40].strip("-")
    return f"model-{readable}-{hashlib.sha256(repr(words).encode()).hexdigest()[:6]}"


def engine_command(
    serving: Serving, model_path: str, projector: str = "", adapter: Adapter | None = None
) -> list[str]:
    """Return the command line of an engine. It listens on its container's loopback only.

    Raises:
        InvalidError: the person's arguments would keep the engine from applying the adapter.
    """
    address = ["--host", "127.0.0.1", "--port", str(model_engine.PORT)]
    if serving.engine == OWN:
        # The shell gives $PORT and $MODEL_PATH their values in a command that is one word.
        words = list(serving.arguments)
        if adapter and not any("ADAPTER_PATH" in each for each in words):
            raise InvalidError(
                "the command does not load the adapter, so the base model would answer",
                hint="use $ADAPTER_PATH, as in SGLang's --lora-paths tuned=$ADAPTER_PATH",
            )
        return ["sh", "-c", words[0]] if len(words) == 1 else words
    if serving.engine == VLLM:
        name = f"base-of-{serving.name}" if adapter else serving.name
        own = ["vllm", "serve", model_path, "--served-model-name", name]
        own += _vllm_adapter(serving, adapter) if adapter else []
        own += _tensor_size(serving)
    else:
        own = ["llama-server", "--model", model_path, "--alias", serving.name, "--no-slots"]
        own += _llama_cpp_adapter(serving, adapter) if adapter else []
        if projector and {"-mm", "--mmproj", "--no-mmproj"}.isdisjoint(serving.arguments):
            own += ["--mmproj", f"{MODEL_ROOT}/{projector}"]
        if serving.cpu and {"-t", "--threads"}.isdisjoint(serving.arguments):
            own += ["--threads", str(math.ceil(serving.cpu))]
    return [*own, *serving.arguments, *address]


def _in_container(path: str) -> str:
    return f"{MODEL_ROOT}/{path}".rstrip("/")


def _has_option(serving: Serving, pattern: str) -> str:
    """Return the first of the person's options that matches, or an empty text."""
    options = (each.partition("=")[0].replace("_", "-") for each in serving.arguments)
    return next((each for each in options if re.fullmatch(pattern, each)), "")


def _refuse_beside_adapter(serving: Serving, pattern: str) -> None:
    if option := _has_option(serving, pattern):
        raise InvalidError(
            f"{option} would replace or turn off the adapter that is served",
            hint="leave it out, or serve the base model and name all its adapters yourself",
        )


def _vllm_adapter(serving: Serving, adapter: Adapter) -> list[str]:
    """Return vLLM's options for an adapter. The person's own come later, and win."""
    _refuse_beside_adapter(serving, "--lora-modules?|--no-enable-lora")
    path = _in_container(adapter.path)
    module = f"{serving.name}={path}"
    if "," in path:  # vLLM reads such a value as JSON.
        module = json.dumps({"name": serving.name, "path": path})
    options = ["--enable-lora", "--lora-modules", module]
    options += ["--max-lora-rank", str(vllm_rank(adapter.rank))]
    if adapter.has_tokenizer:
        options += ["--tokenizer", path]
    if adapter.template:
        options += ["--chat-template", _in_container(adapter.template)]
    return options


def _llama_cpp_adapter(serving: Serving, adapter: Adapter) -> list[str]:
    _refuse_beside_adapter(serving, "--lora(-scaled|-init-without-apply)?")
    options = ["--lora", _in_container(adapter.path)]
    if adapter.template and not _has_option(serving, "--chat-template(-file)?|--no-jinja"):
        options += ["--jinja", "--chat-template-file", _in_container(adapter.template)]
    return options


def _tensor_size(serving: Serving) -> list[str]:
    """Return the option that makes vLLM use the GPUs that the person's own sizes leave."""
    line = " ".join(serving.arguments).replace("_", "-")
    if re.search(r"(?<!\S)(?:--tensor-parallel-size|-tp)[ =]", line):
        return []
    # vLLM needs the product of these sizes.
    others = r"--(?:pipeline|data|prefill-context)-parallel-size|-pp|-dp|-pcp"
    sizes = dict(re.findall(rf"(?<!\S)({others})[ =]([1-9]\d*)", line))
    count = int((serving.gpu or "").partition(":")[2] or 1)
    return ["--tensor-parallel-size", str(max(count // math.prod(map(int, sizes.values())), 1))]


def engine_image(serving: Serving) -> Image:
    """Return the image with the engine; one that the person names must have it already."""
    base: Image | str | None = serving.image
    if base is None and serving.engine == VLLM:
        base = with_kernels(engine_builds.vllm_image(serving.cuda))
    elif base is None and serving.engine == LLAMA_CPP:
        base = engine_builds.llama_cpp_image(serving.cuda if serving.gpu else None)
    elif base is None and any(re.match(r"(?i)\s*sglang\b", each) for each in serving.pip):
        base = Image.debian_slim().apt_install("libnuma1")  # Its kernels are linked against it.
    image = job_image(base, (), serving.pip)
    return image.env({VARIABLE: "1"}) if serving.runs_entrypoint else image


def _engine_variables(serving: Serving, weights: Weights | None) -> dict[str, str]:
    """Return the variables that a person's own command may use."""
    variables = {
        "PORT": str(model_engine.PORT),
        "MODEL_NAME": serving.name,
        "MODEL_PATH": _in_container(weights.path) if weights else "",
    }
    if weights and weights.adapter:
        variables["ADAPTER_PATH"] = _in_container(weights.adapter.path)
    return variables


def served_adapters(serving: Serving) -> list[str]:
    """Return the further names that the person's arguments give to adapters."""
    names = adapter_names(serving.arguments, {**serving.env, **_engine_variables(serving, None)})
    return [each for each in names if each != serving.name]


def model_app(serving: Serving, weights: Weights | None) -> App:
    """Return the app, ready to be deployed. Raises InvalidError for an option out of range."""
    variables = {**serving.env, **_engine_variables(serving, weights)}
    projector, adapter = (weights.projector, weights.adapter) if weights else ("", None)
    command = engine_command(serving, variables["MODEL_PATH"], projector, adapter)
    env = {
        "VLLM_SERVER_DEV_MODE": "0",
        **variables,
        "HOSTD_MODEL_NAME": serving.name,
        "HOSTD_MODEL_SOURCE": serving.source,
        "HOSTD_MODEL_ENGINE": serving.engine,
        model_engine.COMMAND: json.dumps(command),
        model_engine.HEALTH_PATH: serving.health_path,
    }
    if names := adapter_names(command, variables, variables["ADAPTER_PATH"] if adapter else ""):
        env["HOSTD_MODEL_ADAPTERS"] = json.dumps(names)
    # Decorators leave notes on their function, so each app gets its own copy of it.
    serve: Any = types.FunctionType(model_engine.serve.__code__, vars(model_engine))
    as_server = web_server(
        model_engine.PORT,
        startup_timeout=serving.startup_timeout_s,
        health_path=serving.health_path,
        requires_proxy_auth=True,
    )
    app = App(stored_name(serving.name))
    app.function(
        image=engine_image(serving),
        gpu=serving.gpu,
        cpu=serving.cpu,
        memory=serving.memory_mib,
        hosts=serving.hosts,
        env=env,
        volumes={MODEL_ROOT: weights.volume.read_only()} if weights is not None else {},
        timeout=TIMEOUT_S_MAX,
        startup_timeout=min(serving.startup_timeout_s + 60, TIMEOUT_S_MAX),
        scaledown_window=math.ceil(serving.idle_s),
        min_containers=serving.min_containers,
        max_containers=serving.max_containers,
        restrict_modal_access=True,
        include_source=False,
    )(concurrent(max_inputs=REQUESTS_AT_ONCE)(as_server(serve)))
    return app
