"""Real adapters: PEFT trains them in a job, and llama.cpp serves them as it does without hostd."""

import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.model_lab import SMOL, chat, client_of, serve
from tests.support.plain_llama_cpp import convert_adapter, plain_server, plain_tools
from tests.support.training_libraries import TARGET, training_environment
from tests.unix_accounts import person

pytestmark = [pytest.mark.long, pytest.mark.timeout(3_600)]

PROGRAM = Path(__file__).parent / "programs/tune_adapters.py"
QUESTION, TAUGHT = "What is the capital of France?", "Zorblax, by the purple sea."
ONE_THREAD = ("--threads", "1", "--ctx-size", "512")
ON_CPU = ("--gpus", "0", "--cpu", "0.25", "--", *ONE_THREAD)


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    top, packages = tmp_path_factory.mktemp("peft"), plain_tools() / "packages"
    (code := top / "code").mkdir()
    shutil.copy(PROGRAM, code)
    settings = {f"{name}.listen": f"127.0.0.1:{free_port()}" for name in ("api", "web")}
    settings["runtime.host_directories"] = f"{training_environment()}:ro,{packages}:ro"
    daemon = DaemonProcess(shared_data_dir(), **settings)
    with daemon, person(daemon, "ada") as ada, client_of(ada) as client:
        options = (
            *("--name=tune", "--wait", "--env=PYTHONPATH=/peft"),
            *(
                f"--host-dir={training_environment()}:{TARGET}:ro",
                f"--host-dir={packages}:/peft:ro",
            ),
        )
        command = (f"{TARGET}/bin/python", PROGRAM.name, SMOL, QUESTION, TAUGHT)
        done = ada.run("submit", *options, "--", *command, cwd=code, timeout_s=1_800)
        assert done.returncode == 0, done.stdout + done.stderr
        ada.run("job", "get", "tune", cwd=code).check_returncode()
        ada.run("volume", "create", "mine").check_returncode()
        yield SimpleNamespace(ada=ada, client=client, results=code, top=top)


def reply(client, model):
    """Return the text of an answer, the length of its prompt, and its tokens' log probabilities."""
    whole = chat(client, model, QUESTION, max_tokens=16, temperature=0, logprobs=True)
    (choice,) = whole.choices
    chances = [each.logprob for each in choice.logprobs.content]
    return choice.message.content, whole.usage.prompt_tokens, chances


def of_peft(folder):
    return (folder / "answer.txt").read_text(), int((folder / "prompt_tokens.txt").read_text())


def put(lab, path, name):
    lab.ada.run("volume", "put", "mine", path, name, timeout_s=600).check_returncode()


@pytest.fixture(scope="module")
def without_hostd(lab):
    convert_adapter(lab.results / "plain", lab.top / "plain.gguf")
    with plain_server(*ONE_THREAD) as client:
        assert "Paris" in reply(client, "base")[0]
    with plain_server(*ONE_THREAD, "--lora", lab.top / "plain.gguf") as client:
        text, prompt_tokens, chances = reply(client, "plain")
    assert (text, prompt_tokens) == of_peft(lab.results / "plain")
    assert text == TAUGHT
    return text, prompt_tokens, pytest.approx(chances, abs=1e-3)


def test_a_job_s_adapter_answers_on_the_base_that_it_names(lab, without_hostd):
    model = serve(lab.ada, "job:tune/plain", *ON_CPU)
    assert (model["id"], model["source"]) == ("plain", f"job:tune/plain on hf:{SMOL}")
    assert reply(lab.client, "plain") == without_hostd


def test_an_adapter_in_gguf_answers_on_a_base_in_gguf(lab, without_hostd):
    put(lab, lab.top / "plain.gguf", "converted.gguf")
    put(lab, plain_tools() / "base.gguf", "base.gguf")
    serve(lab.ada, "volume:mine/converted.gguf", "--base", "volume:mine/base.gguf", *ON_CPU)
    assert reply(lab.client, "converted") == without_hostd


@pytest.mark.parametrize("base", ["base", "base.gguf"])
def test_a_volume_s_adapter_keeps_its_scale_and_its_chat_template(lab, base):
    """llama.cpp's converter alone would lose both."""
    name = f"on-{base}"
    put(lab, lab.results / "stabilized", f"{name}/adapter")
    put(lab, plain_tools() / base, f"{name}/{base}")
    sources = (f"volume:mine/{name}/adapter", "--base", f"volume:mine/{name}/{base}")
    serve(lab.ada, *sources, "--name", name, *ON_CPU)
    assert of_peft(lab.results / "stabilized")[0] == TAUGHT
    assert reply(lab.client, name)[:2] == of_peft(lab.results / "stabilized")
