"""The stand-ins of a model's engine and of the hub answer in the formats of their makers' clients."""

import json
import os
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path
from urllib.parse import quote

import pytest
from huggingface_hub import HfApi, get_hf_file_metadata, hf_hub_url
from openai.types import CreateEmbeddingResponse, ErrorObject
from openai.types.chat import ChatCompletion, ChatCompletionChunk

from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.fakes import model_engine
from tests.fakes.model_hub import LARGE_BYTES, ModelHub, etag_of

DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))
FILES = {"tokenizer/config.json": b"{}", "weights.bin": bytes(LARGE_BYTES)}


@pytest.fixture(scope="module")
def ask():
    """This function returns the body of the engine's answer, or None while it does not listen."""
    port = free_port()

    def post(route, **fields):
        body = json.dumps({"model": "lab/chat", **fields}).encode()
        try:
            answer = DIRECT.open(f"http://127.0.0.1:{port}/v1/{route}", body, timeout=60)
        except urllib.error.HTTPError as refusal:
            answer = refusal
        except urllib.error.URLError:
            return None
        with answer:
            return answer.read().decode()

    environ = {**os.environ, "PORT": str(port), "LOAD_S": "0"}
    with subprocess.Popen([sys.executable, model_engine.__file__], env=environ) as engine:
        try:
            wait_for("the engine", lambda: post("embeddings", input=""))
            yield post
        finally:
            engine.kill()


def chat(ask, text, **fields):
    return ask("chat/completions", messages=[{"role": "user", "content": text}], **fields)


def test_a_completion_has_all_fields_that_openai_requires(ask):
    assert ChatCompletion.model_validate_json(chat(ask, "hi")).usage.total_tokens == 7


def test_each_chunk_of_a_stream_has_them(ask):
    text = chat(ask, "hi", stream=True, stream_options={"include_usage": True})
    *events, _end = (each.removeprefix("data: ") for each in text.strip().split("\n\n"))
    chunks = [ChatCompletionChunk.model_validate_json(each) for each in events]
    assert [each.usage and each.usage.total_tokens for each in chunks] == [None, None, 7]


def test_embeddings_have_them(ask):
    answer = CreateEmbeddingResponse.model_validate_json(ask("embeddings", input="four"))
    assert answer.data[0].embedding == [4]


def test_a_refusal_has_them(ask):
    error = ErrorObject.model_validate(json.loads(chat(ask, "refuse"))["error"])
    assert error.message == "the prompt is too long"


@pytest.mark.parametrize("name", FILES)
def test_the_hubs_client_reads_a_files_description_from_the_stand_in(name):
    with ModelHub() as hub:
        commit = hub.add("lab/model", FILES)
        url = hf_hub_url("lab/model", name, endpoint=hub.url)
        found = get_hf_file_metadata(url, token=False, timeout=60)
    assert (found.commit_hash, found.etag) == (commit, etag_of(FILES[name]))


def test_the_hubs_client_follows_the_stand_ins_redirect_to_a_small_file(tmp_path):
    name = "tokenizer/config.json"
    with ModelHub() as hub:
        commit = hub.add("lab/model", FILES)
        path = HfApi(hub.url, token=False).hf_hub_download("lab/model", name, cache_dir=tmp_path)
    assert Path(path).read_bytes() == FILES[name]
    assert hub.asked[-1][1] == f"/api/resolve-cache/models/lab/model/{commit}/{quote(name, '')}"


def test_the_hubs_client_reads_a_listing_from_the_stand_in():
    with ModelHub() as hub:
        hub.add("lab/model", FILES)
        small, large = HfApi(hub.url, token=False).list_repo_tree("lab/model", recursive=True)
    assert (small.blob_id, large.lfs.sha256) == tuple(map(etag_of, FILES.values()))
