"""Several engines, people and jobs: a stand-in for vLLM in real containers, on simulated GPUs."""

import asyncio
from collections import Counter
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from hostd.api.gateway.web_leader import PERSON_WAITING_MAX
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.gpu_lab import GPUS, give_gpus
from tests.support.model_load import Asker, idle_engines, listed, put_engine, serve_engine
from tests.unix_accounts import person

pytestmark = pytest.mark.takes_turns

NO_GPU = ("--gpus", 0)
GRADE = """
import json, os, urllib.request
asked = json.dumps({"model": os.environ["MODEL"], "messages": [{"content": "grade"}]}).encode()
url, key = os.environ["HOSTD_MODELS_URL"], {"Authorization": "Bearer " + os.environ["KEY"]}
for _ in range(2):
    answer = urllib.request.urlopen(urllib.request.Request(url + "/chat/completions", asked, key))
print("graded by", json.load(answer)["id"])
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    ports = {f"{name}.listen": f"127.0.0.1:{free_port()}" for name in ("api", "web")}
    daemon = DaemonProcess(shared_data_dir(), **ports)
    give_gpus(daemon, tmp_path_factory.mktemp("gpus") / "gpus")
    with ExitStack() as stack:
        stack.enter_context(daemon)
        ada, bob = (stack.enter_context(person(daemon, name)) for name in ("ada", "bob"))
        put_engine(ada)
        yield SimpleNamespace(
            daemon=daemon, ada=ada, bob=bob, of_ada=Asker.of(ada), of_bob=Asker.of(bob)
        )


@pytest.fixture(autouse=True)
def _stop_models(lab):
    yield
    for model in lab.ada.ask("GET", "/models")["items"]:
        lab.ada.ask("POST", f"/apps/{model['app_id']}/stop")


async def until(what, is_true):
    return await asyncio.to_thread(wait_for, what, is_true)


def two_engines(lab, **variables):
    model = serve_engine(
        lab.ada, *NO_GPU, "--min-containers", 2, "--max-containers", 2, **variables
    )
    wait_for("both engines", lambda: idle_engines(lab.ada, model) == 2)
    return model


async def test_two_engines_share_a_batch_and_a_conversation_stays_with_one(lab):
    model = two_engines(lab, BATCH=32)
    async with lab.of_ada.batch(model, 64, tokens=20) as answers:
        await until("the answers", lambda: len(answers) >= 320)
    counts = Counter(each["id"] for each in answers)
    assert sorted(counts.values())[-2] >= len(answers) / 4
    await until("their rest", lambda: idle_engines(lab.ada, model) == 2)
    async with lab.of_ada.batch(model, 1, tokens=9_000):
        await until("a busy engine", lambda: idle_engines(lab.ada, model) == 1)
        home = (await lab.of_bob.chat(model, "first"))["id"]
    await until("their rest", lambda: idle_engines(lab.ada, model) == 2)
    assert (await lab.of_bob.chat(model, "first", "second"))["id"] == home
    assert (await lab.of_bob.chat(model, "another"))["id"] != home


async def test_a_second_engine_starts_when_requests_wait_for_a_small_batch(lab):
    model = serve_engine(lab.ada, *NO_GPU, "--cpu", 0.1, "--max-containers", 2, BATCH=8, LOAD_S=2)
    async with lab.of_ada.batch(model, 200, tokens=25) as answers:
        await until("both engines' answers", lambda: len({each["id"] for each in answers}) == 2)


async def test_a_colleague_passes_a_batch_that_fills_the_engine(lab):
    model = serve_engine(lab.ada, *NO_GPU, BATCH=16)
    async with lab.of_ada.batch(model, 1_500, tokens=50) as answers:
        await until("the backlog", lambda: listed(lab.ada, model)["requests_queued"] > 1_400)
        await until("a full batch", lambda: answers and answers[-1]["most_running"] == 16)
        answer = await lab.of_bob.chat(model, "hello")
        assert listed(lab.ada, model)["requests_queued"] > 1_400
    assert answer["waited_for"] <= 2 * 16


@pytest.mark.long
async def test_the_limit_on_waiting_requests_is_for_each_person(lab):
    model = serve_engine(lab.ada, *NO_GPU, BATCH=8, LOAD_S=900)
    async with lab.of_ada.batch(model, PERSON_WAITING_MAX, tokens=1):
        await until("all", lambda: listed(lab.ada, model)["requests_queued"] == PERSON_WAITING_MAX)
        status, answer = await lab.of_ada.request("POST", "/v1/completions", {"model": model})
        assert (status, answer["error"]["code"]) == (429, "rate_limit_exceeded")
        async with lab.of_bob.batch(model, 1, tokens=1):
            await until(
                "one more", lambda: listed(lab.ada, model)["requests_queued"] > PERSON_WAITING_MAX
            )


def submit_grading(lab, model, *options):
    env = ("--env", f"KEY={lab.of_bob.key}", "--env", f"MODEL={model}")
    done = lab.bob.run(
        "-q", "submit", "--no-files", "--cpu", 0.1, *env, *options, "python", "-c", GRADE
    )
    done.check_returncode()
    return done.stdout.strip()


def test_a_sweep_that_fills_the_lab_finishes_with_one_start_of_its_judge(lab):
    model = serve_engine(lab.ada, "--gpus", 1, LOAD_S=2)
    job_id = submit_grading(lab, model, "--gpus", 1, "--array", f"1-{GPUS + 2}")
    wait_for("its end", lambda: lab.bob.ask("GET", f"/jobs/{job_id}")["state"] == "succeeded")
    lines = lab.bob.run("logs", job_id).stdout.splitlines()
    assert len({line.split()[-1] for line in lines if "graded by" in line}) == 1
    explained = lab.bob.run("explain", job_id).stdout
    assert explained.count(f'was preempted for model "{model}"') == 1, explained


def test_the_owner_of_a_job_that_holds_its_model_s_gpus_is_told_what_is_stuck(lab):
    model = serve_engine(lab.ada, "--gpus", 1)
    job_id = submit_grading(lab, model, "--gpus", GPUS, "--name", "greedy")
    said = f'model "{model}" and the work that waits for it are stuck'
    try:
        wait_for("the line in its log", lambda: said in lab.bob.run("logs", job_id).stdout)
        explained = " ".join(lab.bob.run("explain", job_id).stdout.split())
        assert """bob's job "greedy" is its only caller""" in explained
    finally:
        lab.bob.run("stop", job_id).check_returncode()


async def test_a_client_cannot_pass_its_request_off_as_a_job_s(lab):
    model = serve_engine(lab.ada, "--gpus", 1)
    words = ("-q", "submit", "--no-files", "--cpu", 0.1, "--gpus", GPUS, "sleep", "infinity")
    job_id = lab.ada.run(*words).stdout.strip()
    (attempt,) = wait_for("its start", lambda: lab.ada.ask("GET", f"/jobs/{job_id}")["attempts"])
    header = {"Hostd-Caller": f"{'0' * 32} {attempt['container_id']}"}
    asking = asyncio.create_task(
        lab.of_bob.request("POST", "/v1/completions", {"model": model}, **header)
    )
    await until("its wait", lambda: lab.ada.ask("GET", "/waiting")["items"])
    assert model not in lab.ada.ask("GET", f"/jobs/{job_id}")["reason"]
    lab.ada.run("stop", job_id).check_returncode()
    assert (await asking)[0] == 200


async def test_health_tokenizer_info_and_stored_responses_can_be_read(lab):
    model, ask = two_engines(lab), lab.of_bob.request
    assert await Asker(lab.of_bob.address, "").request("GET", "/health") == (200, None)
    assert (await Asker(lab.of_bob.address, "").request("GET", "/tokenizer_info"))[0] == 401
    assert (await ask("GET", "/tokenizer_info"))[1]["eos_token"] == "</s>"
    async with lab.of_ada.batch(model, 1, tokens=9_000):
        await until("a busy engine", lambda: idle_engines(lab.ada, model) == 1)
        _, stored = await ask("POST", "/v1/responses", {"model": model, "input": "hi"})
    await until("their rest", lambda: idle_engines(lab.ada, model) == 2)
    target = f"/v1/responses/{stored['id']}?include=x"
    assert await ask("GET", target) == (200, {**stored, "target": target})
    following = {"model": model, "input": "more", "previous_response_id": stored["id"]}
    assert (await ask("POST", "/v1/responses", following))[1]["engine"] == stored["engine"]
    for method, closed in (("GET", "/v1/responses/resp_0"), ("DELETE", target)):
        assert (await ask(method, closed))[0] == 404
    asleep = serve_engine(lab.ada, *NO_GPU)
    assert (await ask("GET", target))[0] == 200
    assert listed(lab.ada, asleep)["state"] == "asleep"
    assert "?model=NAME" in (await ask("GET", "/tokenizer_info"))[1]["error"]["message"]
    assert (await ask("GET", f"/v1/tokenizer_info?model={model}"))[0] == 200


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_a_stalled_engine_is_replaced_and_one_with_a_long_answer_is_not(lab):
    stalling, slow = (serve_engine(lab.ada, *NO_GPU, BATCH=each) for each in (8, 1))
    long_answer = asyncio.create_task(lab.of_ada.chat(slow, "a novel", tokens=4_500))
    first = (await lab.of_ada.chat(stalling, "hello"))["id"]
    stall = asyncio.create_task(lab.of_ada.chat(stalling, "stall"))
    await until("the stall", lambda: listed(lab.ada, stalling)["requests_running"])
    await asyncio.sleep(1)
    waiting = asyncio.create_task(lab.of_bob.chat(stalling, "hello"))
    await asyncio.sleep(5)
    stall.cancel()  # Or else it would stall the next engine too.
    assert (await waiting)["id"] != first
    assert "has made no progress" in lab.ada.run("model", "logs", stalling).stdout
    await long_answer
    assert lab.ada.run("model", "logs", slow).stdout.count("has started") == 1
