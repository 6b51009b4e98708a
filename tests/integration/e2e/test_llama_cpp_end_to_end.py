"""A real model behind the lab's address: conda-forge's llama.cpp, and OpenAI's unchanged client."""

import os
from contextlib import ExitStack
from types import SimpleNamespace

import openai
import psutil
import pytest

from hostd.sdk.serving.model_app import stored_name
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.model_lab import SMOL, chat, client_of, engines_of, serve, states, under_load
from tests.unix_accounts import person

pytestmark = [pytest.mark.long, pytest.mark.timeout(3_600)]

ALL_CORES = ("--cpu", len(os.sched_getaffinity(0)))
ONE_THREAD = ("--", "--threads", "1", "--ctx-size", "2048")
"""More threads than free cores spin against each other."""
QUESTION = "What is the capital of France?"


@pytest.fixture(scope="module")
def lab():
    with ExitStack() as stack:
        ports = {f"{name}.listen": f"127.0.0.1:{free_port()}" for name in ("api", "web")}
        daemon = stack.enter_context(DaemonProcess(shared_data_dir(), **ports))
        ada, bob = (stack.enter_context(person(daemon, name)) for name in ("ada", "bob"))
        model = serve(ada, f"hf:{SMOL}", "--gpus", "0", *ALL_CORES, *ONE_THREAD)
        assert (model["id"], model["engine"], model["state"]) == (SMOL, "llama.cpp", "asleep")
        client = stack.enter_context(client_of(bob))
        volume = f"volume:{stored_name(SMOL, 'ada')}"
        yield SimpleNamespace(daemon=daemon, ada=ada, bob=bob, client=client, volume=volume)


def answer(client, model=SMOL):
    reply = chat(client, model, QUESTION, max_tokens=12, temperature=0)
    return reply.choices[0].message.content


def test_the_first_request_starts_the_model_and_its_tokens_are_counted(lab):
    assert [each.id for each in lab.client.models.list()] == [SMOL]
    assert engines_of(lab.daemon) == []
    whole = chat(lab.client, SMOL, QUESTION, max_tokens=12, temperature=0)
    assert "Paris" in whole.choices[0].message.content
    stream = chat(lab.client, SMOL, QUESTION, max_tokens=12, temperature=0, stream=True)
    assert "Paris" in "".join(chunk.choices[0].delta.content or "" for chunk in stream)

    def row():
        return lab.bob.ask("GET", "/model-usage?mine=1")["total"]

    wait_for("both requests", lambda: row()["requests"] == 2)
    assert row()["input_tokens"] == 2 * whole.usage.prompt_tokens
    assert row()["output_tokens"] == 2 * whole.usage.completion_tokens


def test_a_client_that_leaves_stops_the_generation(lab):
    endless = {"stream": True, "max_tokens": 1_900, "extra_body": {"ignore_eos": True}}
    with chat(lab.client, SMOL, **endless) as stream:
        next(stream)
    wait_for(
        "the engine's word", lambda: "cancel task" in lab.ada.run("model", "logs", SMOL).stdout
    )


def test_two_models_take_turns_on_room_for_one(lab):
    serve(lab.ada, lab.volume, "--name", "second", "--gpus", "0", *ALL_CORES, *ONE_THREAD)
    for awake, asleep in (("second", SMOL), (SMOL, "second")):
        assert "Paris" in answer(lab.client, awake)
        assert states(lab.ada)[asleep] == "asleep"
        assert len(engines_of(lab.daemon)) == 1
    lab.ada.run("model", "stop", "second").check_returncode()


@pytest.mark.parametrize("cores", [0.25, 0.5], ids=["without room for both", "side by side"])
def test_a_deployment_under_load_fails_no_request(lab, cores):
    with under_load(lambda: answer(lab.client), clients=2) as answers:
        wait_for("the old version", lambda: answers)
        (old,) = engines_of(lab.daemon)
        serve(lab.ada, lab.volume, "--name", SMOL, "--gpus", "0", "--cpu", cores, *ONE_THREAD)
        wait_for("the old engine's end", lambda: not old.is_running())
        count = len(answers)
        wait_for("the new version", lambda: len(answers) > count + 2)
    assert all("Paris" in each for each in answers)


def test_a_killed_engine_is_replaced_at_the_next_request(lab):
    answer(lab.client)
    (engine,) = engines_of(lab.daemon)
    engine.kill()
    wait_for("its end", lambda: not engine.is_running() or engine.status() == psutil.STATUS_ZOMBIE)
    assert "Paris" in answer(lab.client)


def test_a_revoked_key_opens_nothing(lab):
    with client_of(lab.bob) as client:
        assert "Paris" in answer(client)
        lab.bob.run("endpoint", "token", "revoke", client.api_key.partition(".")[0])
        with pytest.raises(openai.AuthenticationError):
            answer(client)
