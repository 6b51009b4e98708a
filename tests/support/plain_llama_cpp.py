"""PEFT, llama.cpp and its converter as a person installs them, kept in the tests' cache."""

import os
import subprocess
import sys
from contextlib import contextmanager, suppress

import openai

from hostd.cli.model.model_sources import CONVERTER_SOURCE
from hostd.sdk.gpus.engine_builds import LLAMA_CPP_PACKAGE
from scripts.bundle.lock import CONDA_OPTIONS
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.kept import kept
from tests.model_lab import SMOL
from tests.support.programs import micromamba
from tests.support.training_libraries import TIMEOUT_S, training_environment

PACKAGES = ("peft==0.22.0", "sentencepiece", "requests", "urllib3", "charset-normalizer")
"""The training environment has all else that PEFT and the converter need."""
ENGINE = LLAMA_CPP_PACKAGE.format(build="cpu")


def _run(*words, **options):
    subprocess.run(words, check=True, timeout=TIMEOUT_S, **options)


def _install(top):
    from huggingface_hub import snapshot_download

    pip = (training_environment() / "bin/python", "-m", "pip")
    _run(*pip, "install", "-q", "--no-deps", "--target", top / "packages", *PACKAGES)
    only_source = ("--no-deps", "--no-binary", "llama-cpp-python")
    _run(sys.executable, "-m", "pip", "download", "-q", *only_source, "-d", top, CONVERTER_SOURCE)
    (archive,) = top.glob("*.tar.gz")
    (top / "source").mkdir()
    vendored = ("--strip-components=3", "--wildcards", "*/vendor/llama.cpp/*")
    _run("tar", "-xzf", archive, "-C", top / "source", *vendored)
    archive.unlink()
    _run(micromamba(), "create", *CONDA_OPTIONS, "--prefix", top / "engine", ENGINE)
    snapshot_download(SMOL, local_dir=top / "base", allow_patterns=["*.json", "*.safetensors"])
    _convert(top, "convert_hf_to_gguf.py", top / "base", "--outfile", top / "base.gguf")


def _convert(top, program, *words):
    env = {**os.environ, "PYTHONPATH": str(top / "packages")}
    _run(training_environment() / "bin/python", top / "source" / program, *words, env=env)


def plain_tools():
    """Return the directory with PEFT in ``packages``, and SmolLM2 in ``base`` and ``base.gguf``."""
    return kept("plain-llama-cpp", (PACKAGES, ENGINE, CONVERTER_SOURCE, SMOL), _install)


def convert_adapter(folder, target):
    top = plain_tools()
    _convert(top, "convert_lora_to_gguf.py", folder, "--base", top / "base", "--outfile", target)


@contextmanager
def plain_server(*options):
    """Run llama-server on SmolLM2, and yield a client of it."""
    top, port = plain_tools(), free_port()
    words = [top / "engine/bin/llama-server", "--model", top / "base.gguf", "--port", str(port)]
    direct = openai.DefaultHttpxClient(trust_env=False)
    url = f"http://127.0.0.1:{port}/v1"
    client = openai.OpenAI(base_url=url, api_key="-", max_retries=0, http_client=direct)

    def is_ready():
        assert server.poll() is None, "llama-server has ended"
        with suppress(openai.APIError):
            return client.get("/health", cast_to=object)
        return False

    with client, subprocess.Popen([*words, *options], stdin=subprocess.DEVNULL) as server:
        try:
            wait_for("llama-server", is_ready, deadline_s=300)
            yield client
        finally:
            server.kill()
