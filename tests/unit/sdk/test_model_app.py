"""What ``hostctl model serve`` chooses: files of a repository, and the engines' command lines."""

from dataclasses import replace

import pytest

from hostd.errors import InvalidError
from hostd.sdk import model_weights
from hostd.sdk.model_weights import wanted_files
from hostd.sdk.serving.model_app import LLAMA_CPP, OWN, VLLM, Serving, engine_command, stored_name

SERVING = Serving(
    name="lab/chat",
    source="hf:lab/chat",
    engine=VLLM,
    arguments=(),
    gpu="H100:2",
    cpu=None,
    memory_mib=None,
    hosts=(),
    image=None,
    pip=(),
    env={},
    health_path="/health",
    idle_s=60,
    startup_timeout_s=60,
    min_containers=0,
    max_containers=1,
)
ADDRESS = "--host 127.0.0.1 --port 8000"


@pytest.mark.parametrize(
    ("changes", "line"),
    [
        ({}, f"vllm serve /m --served-model-name lab/chat --tensor-parallel-size 2 {ADDRESS}"),
        (
            {"gpu": "A100", "arguments": ["--port", "1"]},
            f"vllm serve /m --served-model-name lab/chat --tensor-parallel-size 1 --port 1 {ADDRESS}",
        ),
        (
            {"gpu": "A100:8", "arguments": ["--pipeline_parallel_size=2", "-dp", "2"]},
            "vllm serve /m --served-model-name lab/chat --tensor-parallel-size 2"
            f" --pipeline_parallel_size=2 -dp 2 {ADDRESS}",
        ),
        (
            {"arguments": ["-tp", "1"]},
            f"vllm serve /m --served-model-name lab/chat -tp 1 {ADDRESS}",
        ),
        (
            {"engine": LLAMA_CPP, "cpu": 1.5},
            f"llama-server --model /m --alias lab/chat --no-slots --threads 2 {ADDRESS}",
        ),
        ({"engine": OWN, "arguments": ["own $PORT"]}, "sh -c own $PORT"),
        ({"engine": OWN, "arguments": ["own", "a"]}, "own a"),
    ],
)
def test_the_command_line_of_an_engine(changes, line):
    assert " ".join(engine_command(replace(SERVING, **changes), "/m")) == line


@pytest.mark.parametrize(
    ("names", "wanted"),
    [
        ("config.json m.safetensors pytorch_model.bin onnx/m.onnx", "m.safetensors config.json"),
        ("pytorch_model.bin a/config.json README.md", "pytorch_model.bin a/config.json"),
        (
            "m-Q8_0.gguf m-Q4_K_M.gguf mmproj-BF16.gguf mmproj-F16.gguf",
            "m-Q4_K_M.gguf mmproj-F16.gguf",
        ),
        ("Q4_K_M/m.gguf Q8_0/m.gguf config.json", "Q4_K_M/m.gguf"),
        (
            "m-00002-of-00002.gguf m-00001-of-00002.gguf",
            "m-00001-of-00002.gguf m-00002-of-00002.gguf",
        ),
    ],
)
def test_only_one_format_of_the_weights_is_downloaded(names, wanted):
    assert wanted_files(names.split(), ()) == wanted.split()


@pytest.mark.parametrize(
    ("names", "include", "said"),
    [
        ("a.gguf b.gguf", (), "2 GGUF models: a.gguf, b.gguf"),
        ("README.md", (), "has no safetensors"),
        ("a.gguf", ("*.bin",), "no file matches"),
    ],
)
def test_an_unclear_choice_is_refused(names, include, said):
    with pytest.raises(InvalidError, match=said):
        wanted_files(names.split(), include)


@pytest.mark.parametrize(
    ("needed", "needless"),
    [
        ("2_Dense/model.safetensors", "2_Dense/pytorch_model.bin"),
        ("2_Dense/pytorch_model.bin", "pytorch_model-00001-of-00002.bin"),
        ("sparse_linear.pt", "optimizer.pt training_args.bin model.pt"),
        ("vision-lora/adapter_model.safetensors", "checkpoint-500/model.safetensors"),
        ("source.spm bpe.codes tokenizer.model.v3 vocab.bpe", "original/consolidated.00.pth"),
        ("config.yaml", "tf_model.h5 model.onnx_data openvino/openvino_model.bin .gitattributes"),
    ],
)
def test_everything_comes_along_that_is_not_known_to_be_needless(needed, needless):
    names = f"model.safetensors {needed}".split()
    assert wanted_files([*names, *needless.split()], ()) == names


def test_a_chosen_quantization_gets_its_projector():
    names = ["m-Q8_0.gguf", "mmproj-F16.gguf"]
    assert wanted_files([*names, "m-F16.gguf"], ["*Q8_0*"]) == names


def test_a_conversion_that_drops_a_dense_layer_is_refused(tmp_path, monkeypatch):
    (tmp_path / "modules.json").write_text('[{"type": "sentence_transformers.models.Dense"}]')
    monkeypatch.setattr(model_weights, "CONVERTER", str(tmp_path))

    def convert(tensors):
        (tmp_path / "convert_hf_to_gguf.py").write_text(
            "import sys; assert '--sentence-transformers-dense-modules' in sys.argv\n"
            f"open(sys.argv[-1], 'w').write({tensors!r})"
        )
        return model_weights.to_gguf(str(tmp_path), str(tmp_path / "m.gguf"), "auto")

    assert convert("dense_2.weight").endswith("m.gguf")
    with pytest.raises(InvalidError, match="wrong embeddings"):
        convert("token_embd.weight")


def test_similar_models_get_different_apps_with_names_that_fit_a_label():
    names = {stored_name(each) for each in ("a/m.1", "b/m.1", "a/M-1", "a/" + "m" * 96)}
    assert len(names) == 4
    assert max(map(len, names)) + len("-serve") <= 63
