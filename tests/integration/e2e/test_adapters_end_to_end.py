"""LoRA adapters from jobs and volumes, on simulated GPUs with a stand-in for vLLM and SGLang."""

import json
import tempfile
from pathlib import Path
from types import SimpleNamespace

import openai
import pytest

from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.fakes import adapter_engine
from tests.gpu_lab import give_gpus
from tests.model_lab import client_of, serve
from tests.unix_accounts import person

pytestmark = pytest.mark.takes_turns

CONFIG = {"peft_type": "LORA", "r": 8, "lora_alpha": 8, "base_model_name_or_path": "/data/base"}
BASE = ("--base", "volume:models/base")
SGLANG = "sglang serve --model-path $MODEL_PATH --port $PORT"


def adapter(folder, weights, **changes):
    return {
        f"{folder}adapter_config.json": json.dumps({**CONFIG, **changes}),
        f"{folder}adapter_model.safetensors": weights,
    }


VOLUMES = {
    "models": {
        "base/config.json": "{}",
        "base/model.safetensors": "base",
        **adapter("base/inner/", "inner"),
        **adapter("beside/", "beside"),
        **adapter("dora/", "dora", use_dora=True),
        **adapter("both/", "left over"),
        "both/config.json": "{}",
        "both/model.safetensors": "merged",
        "empty/adapter_config.json": json.dumps(CONFIG),
        "lora.gguf": "GGUF general.type\x08\0\0\0\x07\0\0\0\0\0\0\0adapter",
    },
    "apart": adapter("", "first"),
}


def put(lab, volume, files):
    top = Path(tempfile.mkdtemp(dir=lab.top))
    for name, text in files.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(text)
    for each in top.iterdir():
        lab.ada.run("volume", "put", "--force", volume, each, each.name).check_returncode()


@pytest.fixture(scope="module")
def whole_lab(tmp_path_factory):
    top = tmp_path_factory.mktemp("adapters")
    (context := top / "image").mkdir()
    for name in ("vllm", "sglang"):
        (context / name).write_bytes(Path(adapter_engine.__file__).read_bytes())
        (context / name).chmod(0o755)
    (context / "Dockerfile").write_text("FROM debian_slim\nCOPY vllm sglang /usr/local/bin/\n")
    ports = {f"{name}.listen": f"127.0.0.1:{free_port()}" for name in ("api", "web")}
    daemon = DaemonProcess(shared_data_dir(), **ports)
    give_gpus(daemon, top / "gpus")
    with daemon, person(daemon, "ada") as ada, client_of(ada) as client:
        image = ("--image", ada.run("build", context).stdout.split()[0])
        lab = SimpleNamespace(ada=ada, client=client, image=image, top=top)
        for volume, files in VOLUMES.items():
            ada.run("volume", "create", volume).check_returncode()
            put(lab, volume, files)
        yield lab


@pytest.fixture
def lab(whole_lab):
    yield whole_lab
    for model in whole_lab.ada.ask("GET", "/models")["items"]:
        whole_lab.ada.ask("POST", f"/apps/{model['app_id']}/stop")


def weights(lab, model, route="/chat/completions"):
    """Return the weights that have answered a request."""
    body = {"model": model} if model else {}
    return lab.client.post(route, body=body, cast_to=object)["weights"]


def test_an_adapter_from_a_job_answers_also_if_a_request_names_no_model(lab):
    words = ("--name", "tune", "--volume", "models:/m", "cp", "-r", "/m/beside", "tuned")
    lab.ada.run("submit", "--no-files", "--wait", *words).check_returncode()
    model = serve(lab.ada, "job:tune/tuned", *BASE, *lab.image)
    assert (model["engine"], model["source"]) == ("vllm", "job:tune/tuned on volume:models/base")
    assert [each.id for each in lab.client.models.list()] == ["tuned"]
    assert weights(lab, "tuned") == weights(lab, None, "/classify") == "base+beside"


def test_an_adapter_from_another_volume_stays_until_it_is_served_again(lab):
    serve(lab.ada, "volume:apart", *BASE, *lab.image)
    put(lab, "apart", adapter("", "newer"))
    assert weights(lab, "apart") == "base+first"
    lab.ada.run("model", "stop", "apart").check_returncode()
    serve(lab.ada, "volume:apart", *BASE, *lab.image)
    assert weights(lab, "apart") == "base+newer"


def test_the_adapters_on_vllm_s_command_line_have_their_own_names(lab):
    modules = ("--", "--enable-lora", "--lora-modules", "inner=/model/base/inner")
    assert serve(lab.ada, "volume:models/base", *lab.image, *modules)["adapters"] == ["inner"]
    assert [each.id for each in lab.client.models.list()] == ["base", "inner"]
    assert [weights(lab, each) for each in ("inner", "base")] == ["base+inner", "base"]
    assert weights(lab, None, "/classify") == "base"
    for words in (["--name", "inner"], ["--name", "other", *modules]):
        taken = lab.ada.run("model", "serve", "volume:models/base", *lab.image, *words)
        assert "serves inner" in taken.stderr
    assert "adapter in the engine of base" in lab.ada.run("model", "stop", "inner").stderr


def test_sglang_s_base_model_never_answers_for_an_adapter(lab):
    command = ("--engine", "command", "--", f"{SGLANG} --lora-paths mine=$ADAPTER_PATH")
    serve(lab.ada, "volume:models/beside", *BASE, *lab.image, *command)
    for name in ("beside", "mine", "beside:mine"):
        assert weights(lab, name) == "base+beside"
        with pytest.raises(openai.BadRequestError, match="would not apply the adapter"):
            weights(lab, name, "/responses")


def test_a_model_is_served_without_the_adapter_in_its_directory_on_request(lab):
    serve(lab.ada, "volume:models/both", "--base", "none", *lab.image)
    assert weights(lab, "both") == "merged"


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["beside"], "was trained on the directory '/data/base'"),
        (["both"], "both a whole model and an adapter"),
        (["dora", *BASE], "use_dora=True"),
        (["empty", *BASE], "has no adapter_model.safetensors"),
        (["beside/adapter_model.safetensors", *BASE], "name its directory"),
        (["lora.gguf"], "lora.gguf is an adapter"),
        (["base", *BASE], "--base is for an adapter"),
        (["beside", "--base", "volume:models/dora"], "is itself an adapter"),
        (["beside", *BASE, "--engine", "command", "--", SGLANG], "does not load the adapter"),
    ],
)
def test_what_would_not_answer_as_it_was_trained_is_not_published(lab, words, said):
    done = lab.ada.run("model", "serve", f"volume:models/{words[0]}", *lab.image, *words[1:])
    assert done.returncode != 0
    assert said in done.stderr
    assert lab.ada.ask("GET", "/models")["items"] == []
