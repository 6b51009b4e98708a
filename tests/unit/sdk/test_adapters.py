"""LoRA adapters: which ones are served, on which base, and with which options of an engine."""

import json
from dataclasses import replace

import pytest

from hostd.errors import InvalidError
from hostd.sdk import model_weights
from hostd.sdk.serving import adapters
from hostd.sdk.serving.adapter_names import adapter_names
from hostd.sdk.serving.adapters import Adapter
from hostd.sdk.serving.files import wanted_files
from hostd.sdk.serving.model_app import LLAMA_CPP, OWN, VLLM, engine_command, engine_image
from tests.unit.sdk.test_model_app import ADDRESS, SERVING

PLAIN = {"peft_type": "LORA", "r": 16, "lora_alpha": 8, "bias": "none", "rank_pattern": {}}
SHA = "5e" * 20


def config_of(**changes):
    return adapters.read_config(json.dumps({**PLAIN, **changes}).encode())


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("peft_type", "IA3"),
        ("use_dora", True),
        ("bias", "all"),
        ("alpha_pattern", {"q_proj": 2}),
        ("init_lora_weights", "pissa_niter_4"),
        ("modules_to_save", ["lm_head"]),
        ("trainable_token_indices", [7]),
    ],
)
def test_a_variant_that_an_engine_may_ignore_is_refused(key, value):
    with pytest.raises(InvalidError, match=f"has {key}=") as refusal:
        config_of(**{key: value})
    assert "merge_and_unload" in refusal.value.hint


@pytest.mark.parametrize("content", [b"", b"\xff", b"[]", b"{}", b'{"r": "8", "lora_alpha": 8}'])
def test_damaged_settings_are_refused(content):
    with pytest.raises(InvalidError, match=r"adapter_config\.json"):
        adapters.read_config(content)


@pytest.mark.parametrize(
    ("name", "revision", "source"),
    [
        ("org/base", None, "hf:org/base"),
        ("gpt2", "v2", "hf:gpt2@v2"),
        (f"/cache/hub/models--org--base-7b/snapshots/{SHA}", None, f"hf:org/base-7b@{SHA}"),
    ],
)
def test_the_base_is_the_one_on_the_hub_that_the_adapter_names(name, revision, source):
    assert adapters.base_of(config_of(base_model_name_or_path=name, revision=revision)) == source


@pytest.mark.parametrize("name", [None, "/models/base", "./base", "../base", "a/b/c"])
def test_a_base_that_is_not_on_the_hub_must_be_named(name):
    with pytest.raises(InvalidError) as refusal:
        adapters.base_of(config_of(base_model_name_or_path=name))
    assert "--base" in refusal.value.hint


def test_rslora_is_rescaled_for_llama_cpp_and_refused_for_sglang():
    assert adapters.for_llama_cpp(config_of(use_rslora=True))["lora_alpha"] == 32
    assert adapters.for_llama_cpp(config_of())["lora_alpha"] == 8
    with pytest.raises(InvalidError, match="SGLang"):
        adapters.check_for_sglang(config_of(use_rslora=True))


@pytest.mark.parametrize("changes", [{"fan_in_fan_out": True}, {"modules_to_save": ["score"]}])
def test_llama_cpp_gets_no_adapter_that_its_converter_gets_wrong(changes):
    config = config_of(**changes)
    with pytest.raises(InvalidError, match=r"llama\.cpp"):
        adapters.for_llama_cpp(config)


@pytest.mark.parametrize(
    ("engine", "adapter", "options"),
    [
        (
            VLLM,
            Adapter("a", rank=24),
            "--served-model-name base-of-lab/chat --enable-lora --lora-modules lab/chat=/model/a"
            " --max-lora-rank 32 --tensor-parallel-size 2",
        ),
        (
            VLLM,
            Adapter("a,b", rank=4, template="t", has_tokenizer=True),
            '--lora-modules {"name": "lab/chat", "path": "/model/a,b"} --max-lora-rank 8'
            " --tokenizer /model/a,b --chat-template /model/t --tensor-parallel-size 2",
        ),
        (
            LLAMA_CPP,
            Adapter("a.gguf", template="t"),
            "--alias lab/chat --no-slots --lora /model/a.gguf --jinja --chat-template-file /model/t",
        ),
    ],
)
def test_the_options_with_which_an_engine_applies_an_adapter(engine, adapter, options):
    words = engine_command(replace(SERVING, engine=engine), "/m", adapter=adapter)
    assert " ".join(words).endswith(f" {options} {ADDRESS}")


@pytest.mark.parametrize(
    ("engine", "arguments"),
    [
        (VLLM, ["--lora_modules=other=/x"]),
        (LLAMA_CPP, ["--lora-init-without-apply"]),
        (OWN, ["python -m sglang.launch_server --model-path $MODEL_PATH"]),
    ],
)
def test_arguments_with_which_the_base_would_answer_are_refused(engine, arguments):
    serving = replace(SERVING, engine=engine, arguments=arguments)
    with pytest.raises(InvalidError, match="the adapter"):
        engine_command(serving, "/m", adapter=Adapter("a", rank=8))


@pytest.mark.parametrize(
    ("command", "names"),
    [
        (["--lora-modules", "a=/a", "b=/b", "--port", "1"], {"a": "a", "b": "b"}),
        (["--lora-modules", "a=/a", "--lora_modules=b=/b"], {"b": "b"}),
        (["--lora-modules", '{"name": "a", "path": "/a"}'], {"a": "a"}),
        (["sh", "-c", "x --lora-path a=/a \\\n 2>/dev/null"], {"a": "m:a", "m:a": "m:a"}),
        (
            ["""x --lora-paths '{"lora_name": "a", "lora_path": "/a"}'"""],
            {"a": "m:a", "m:a": "m:a"},
        ),
        (["x --lora-paths $MODEL_NAME=$ADAPTER_PATH"], {"m": "m:m", "m:m": "m:m"}),
        (["x --lora-modules a=${ADAPTER_PATH}\nwait"], {"a": "a", "m": "a"}),
        (["x --lora-modules $UNKNOWN=/a"], {}),
        (["--lora", "/a.gguf"], {}),
    ],
)
def test_the_names_of_adapters_are_read_as_the_engines_read_them(command, names):
    assert adapter_names(command, {"MODEL_NAME": "m", "ADAPTER_PATH": "/own"}, "/own") == names


def test_a_pickled_adapter_is_downloaded():
    names = ["adapter_model.bin", "adapter_config.json"]
    assert wanted_files(names, ()) == names


def test_a_copy_has_all_shards_and_no_checkpoints(tmp_path, monkeypatch):
    wanted = {"g/m-00001-of-00002.gguf", "g/m-00002-of-00002.gguf", "a/adapter_config.json"}
    for name in (*wanted, "g/other.gguf", "a/optimizer.pt", "a/checkpoint-5/adapter_model.bin"):
        (file := tmp_path / "source" / name).parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    monkeypatch.setattr(model_weights, "SOURCE", str(tmp_path / "source"))
    copy = tmp_path / "copy"
    model_weights.from_volume(str(copy), "a", "g/m-00001-of-00002.gguf")
    assert {str(each.relative_to(copy)) for each in copy.glob("*/**/*")} == wanted


def test_only_an_image_for_sglang_gets_libnuma():
    def steps(*pip):
        return str(engine_image(replace(SERVING, engine=OWN, pip=pip)).steps)

    assert "libnuma1" in steps("sglang[all]==0.5.9")
    assert "libnuma1" not in steps("fastapi")
