"""The lab's address for models: a stand-in engine in real containers, and OpenAI's own client."""

import json
import os
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace

import openai
import pytest

import hostd
from hostd.errors import PermissionDeniedError
from hostd.ids import new_id
from tests.cluster.jobs import restart
from tests.cluster.lab import wait_for
from tests.daemon_process import DaemonProcess, free_port, shared_data_dir
from tests.fakes import model_engine
from tests.fakes.model_hub import ModelHub, rate_limit
from tests.model_lab import chat, client_of, serve, states, under_load
from tests.support.volume_history import collect_old_garbage, commit_often, put
from tests.unix_accounts import person

ENGINE = Path(model_engine.__file__)
ALL_CORES = ("--cpu", len(os.sched_getaffinity(0)))


@pytest.fixture(scope="module")
def lab():
    with ExitStack() as stack:
        hub = stack.enter_context(ModelHub())
        ports = {f"{name}.listen": f"127.0.0.1:{free_port()}" for name in ("api", "web")}
        daemon = DaemonProcess(shared_data_dir(), **ports, **{"cache.hub_url": hub.url})
        stack.enter_context(daemon)
        ada, bob = (stack.enter_context(person(daemon, name)) for name in ("ada", "bob"))
        ada.run("volume", "create", "engines").check_returncode()
        ada.run("volume", "put", "engines", ENGINE, "engine.py").check_returncode()
        client = stack.enter_context(client_of(bob))
        yield SimpleNamespace(hub=hub, daemon=daemon, ada=ada, bob=bob, client=client)


@pytest.fixture
def served(lab):
    """Serves the stand-in under a new name; all models are stopped afterwards."""

    def run(*options, word="hello", name=None, source="volume:engines/engine.py", at=""):
        name = name or f"lab/{new_id('mo')[-8:]}"
        command = f'exec python "$MODEL_PATH{at}" {word}'
        serve(lab.ada, source, "--name", name, "--engine", "command", *options, "--", command)
        return name

    yield run
    for model in lab.ada.ask("GET", "/models")["items"]:
        lab.ada.ask("POST", f"/apps/{model['app_id']}/stop")


def facts(client, model):
    return json.loads(chat(client, model).choices[0].message.content)


def words_of(stream):
    return [chunk.choices[0].delta.content for chunk in stream]


def test_requests_go_to_their_model_and_a_listing_wakes_none(lab, served):
    first, second = served(word="one"), served(word="two")
    assert {each.id: each.owned_by for each in lab.client.models.list()} == {
        first: "ada",
        second: "ada",
    }
    assert lab.client.models.retrieve(first).id == first
    assert states(lab.ada) == {first: "asleep", second: "asleep"}
    assert facts(lab.client, second)["word"] == "two"
    assert states(lab.ada)[first] == "asleep"
    assert facts(lab.client, first) | {"on": ""} == {"word": "one", "key": None, "on": ""}
    long_text = "x" * 3_000_000
    assert lab.client.embeddings.create(model=first, input=long_text).data[0].embedding == [3e6]
    assert f"{lab.client.base_url}".rstrip("/") in lab.bob.run("model", "list").stdout
    assert lab.bob.run("model", "stop", first).returncode != 0
    lab.ada.run("model", "stop", first).check_returncode()
    with pytest.raises(openai.NotFoundError, match=f"there are: {second}"):
        chat(lab.client, first)


def test_an_engine_has_its_whole_startup_timeout_to_load(lab, served):
    slow = ("--env", "LOAD_S=7", "--startup-timeout", "10m")
    models = [served(*slow), served(*slow, "--env", "LISTENS_EARLY=1")]
    with ThreadPoolExecutor() as pool:
        assert list(pool.map(lambda each: facts(lab.client, each)["word"], models)) == ["hello"] * 2


def test_an_engine_that_loads_for_longer_than_its_startup_timeout_fails(lab, served):
    model = served("--env", "LOAD_S=600", "--startup-timeout", "2s")
    with pytest.raises(openai.APIStatusError):
        chat(lab.client, model)
    wait_for("the reason", lambda: "after 2 s" in lab.ada.run("model", "logs", model).stdout)


def test_a_stream_is_not_buffered_and_a_client_that_leaves_stops_it(lab, served):
    model = served()
    with chat(lab.client, model, "hold", stream=True) as stream:
        assert next(stream).choices[0].delta.content == "hello"
        chat(lab.client, model, "release")
        assert words_of(stream) == ["!"]
    with chat(lab.client, model, "hold", stream=True) as stream:
        next(stream)
    wait_for("the end", lambda: "client has left" in lab.ada.run("model", "logs", model).stdout)
    assert facts(lab.client, model)["word"] == "hello"


def test_usage_counts_requests_and_tokens_by_person(lab, served):
    model = served()
    chat(lab.client, model)
    assert words_of(chat(lab.client, model, stream=True)) == ["hello", "!"]
    with lab.client.with_options(api_key=lab.ada.env["HOSTD_TOKEN"]).chat.completions.create(
        model=model,
        messages=[{"role": "user", "content": "hi"}],
        stream=True,
        stream_options={"include_usage": True},
    ) as stream:
        assert list(stream)[-1].usage.total_tokens == 7
    with pytest.raises(openai.BadRequestError, match="the prompt is too long"):
        chat(lab.client, model, "refuse")

    def rows():
        lines = lab.bob.run("usage", "--models", "--csv").stdout.splitlines()
        return [line for line in lines if model in line]

    wait_for("the counts", lambda: rows() == [f'"bob","{model}",2,10,4', f'"ada","{model}",1,5,2'])
    assert "OUTPUT TOKENS" in lab.bob.run("usage").stdout


def test_only_a_valid_key_opens_it_and_only_the_routes_of_inference(lab, served):
    model = served()
    http = openai.DefaultHttpxClient(trust_env=False, base_url=str(lab.client.base_url)[:-4])
    with http, client_of(lab.bob) as own:
        key = {"Authorization": f"Bearer {own.api_key}"}
        (label,) = (each["id"] for each in lab.ada.ask("GET", "/endpoints")["items"])
        closed = (
            "/v1/load_lora_adapter",
            "/v1/../sleep",
            "/v1/%2e%2e/sleep",
            f"/web/{label}/sleep",
        )
        body = {"model": model}
        assert [http.post(e, json=body, headers=key).status_code for e in closed] == [404] * 3 + [
            403
        ]
        for wrong in (b"", b"[]", b'{"model": 1}', b"\xff"):
            assert http.post("/v1/completions", content=wrong, headers=key).status_code == 400
        assert http.get("/v1/models").json()["error"]["code"] == "invalid_api_key"
        assert http.get("/environments/other/v1/models", headers=key).status_code == 401
        assert states(lab.ada) == {model: "asleep"}
        stream = chat(own, model, "hold", stream=True)
        next(stream)
        lab.bob.run("endpoint", "token", "revoke", own.api_key.partition(".")[0]).check_returncode()
        with pytest.raises(Exception, match=r"(?i)connection|closed"):
            list(stream)
        with pytest.raises(openai.AuthenticationError):
            chat(own, model)


def test_models_and_jobs_take_turns_but_never_in_the_middle_of_an_answer(lab, served):
    first, second = served(*ALL_CORES, word="one"), served(*ALL_CORES, word="two")
    assert [facts(lab.client, each)["word"] for each in (second, first)] == ["two", "one"]
    words = ("-q", "submit", "--no-files", "--wait", *ALL_CORES, "echo", "ran")
    assert lab.bob.run(*words).stdout == "ran\n"
    assert states(lab.ada) == {first: "asleep", second: "asleep"}
    with ThreadPoolExecutor() as pool:
        with chat(lab.client, first, "hold", stream=True) as stream:
            next(stream)
            waiting = pool.submit(facts, lab.client, second)
            wait_for("its wait", lambda: lab.ada.ask("GET", "/waiting")["items"])
            assert states(lab.ada) == {first: "busy", second: "starting"}
        assert waiting.result()["word"] == "two"


def test_a_model_under_constant_load_makes_way_for_a_job(lab, served):
    model = served(*ALL_CORES)
    streams = [chat(lab.client, model, "hold", stream=True)]

    def overlap():
        """Begin the next answer before the last one ends, unless the model takes no more."""
        asking = pool.submit(chat, lab.client, model, "hold", stream=True)
        wait_for(
            "an answer, or a request in the queue",
            lambda: asking.done() or lab.ada.ask("GET", "/models")["items"][0]["requests_queued"],
        )
        streams.pop().close()
        streams.append(asking.result())

    with person(lab.daemon, "cy") as cy, ThreadPoolExecutor() as pool:
        job_id = cy.run("-q", "submit", "--no-files", *ALL_CORES, "true").stdout.strip()
        wait_for(
            "the job", lambda: overlap() or cy.ask("GET", f"/jobs/{job_id}")["state"] == "succeeded"
        )
    with streams.pop() as stream:
        assert next(stream).choices[0].delta.content == "hello"


def test_audio_scores_tokenizers_and_anthropic_s_clients_reach_the_engine(lab, served):
    model = served("--env", "SLOTS=3")
    sound = b'name="model"\r\n\r\nother\r\n' + bytes(range(256)) * 400
    heard = lab.client.audio.transcriptions.create(model=model, file=("a.wav", sound))
    assert heard.text == f"{len(sound)} bytes"
    spoken = lab.client.audio.speech.create(model=model, voice="alloy", input="hi").response
    assert (spoken.headers["Content-Type"], spoken.content) == ("audio/wav", b"RIFF\xff")
    origin, key = str(lab.client.base_url)[:-4], {"x-api-key": lab.client.api_key}
    with openai.DefaultHttpxClient(trust_env=False, base_url=origin, headers=key) as http:
        for route in ("/v1/messages", "/v1/messages/count_tokens", "/v1/score", "/tokenize"):
            answer = http.post(f"{route}?beta=true", json={"model": model})
            assert answer.json() == {"route": route, "key": None}
        assert http.post("/v1/tokenize", json={"content": "hi"}).json()["route"] == "/tokenize"
        assert http.post("/tokenize", json={}, headers={"x-api-key": "wrong"}).status_code == 401
        assert http.post("/v1/audio/transcriptions", files={"file": b"1"}).status_code == 400
    with ExitStack() as held, pytest.raises(openai.RateLimitError) as refused:
        [held.enter_context(chat(lab.client, model, "hold", stream=True)) for _ in range(4)]
    assert refused.value.response.headers["Retry-After"] == "1"


FROM_A_CONTAINER = """
import json, os, subprocess, urllib.error, urllib.request
def hostctl(*words):
    return subprocess.check_output(["hostctl", *words], text=True).strip()
def status(url, key):
    body = json.dumps({"model": model["id"], "messages": [{"content": "hi"}]}).encode()
    request = urllib.request.Request(url, body, {"Authorization": "Bearer " + key})
    try:
        return urllib.request.urlopen(request).status
    except urllib.error.HTTPError as error:
        return error.code
(model,), key = json.loads(hostctl("--json", "model", "list"))["items"], hostctl("model", "key")
assert model["url"] == os.environ["HOSTD_MODELS_URL"], model
url, (endpoint,) = model["url"], json.loads(hostctl("--json", "endpoint", "list"))["items"]
assert "a workspace cannot reach" in endpoint["hint"], endpoint
print(status(url + "/chat/completions", key), status(url + "/chat/completions", ""))
print(status(f"{url[:-3]}/web/{endpoint['id']}/", key))
"""


def test_a_workspace_is_shown_an_address_that_answers_there(lab, served):
    served()
    lab.bob.run("workspace", "create", "desk", "--image", "debian_slim").check_returncode()
    try:
        done = lab.bob.run("exec", "desk", "--", "python", "-c", FROM_A_CONTAINER)
    finally:
        lab.bob.run("--yes", "workspace", "delete", "desk").check_returncode()
    assert done.stdout.split() == ["200", "401", "404"], done.stderr


def test_shards_in_a_folder_and_a_projector_reach_llama_cpp(lab, served, tmp_path):
    names = ("Q4_K_M/m-00001-of-00002.gguf", "Q4_K_M/m-00002-of-00002.gguf", "mmproj-F16.gguf")
    lab.hub.add("lab/sight", {name: name.encode() for name in names})
    lab.hub.refusals = [("GET /api/models/lab/sight", 429, rate_limit())]
    (tmp_path / "engine.py").write_bytes(ENGINE.read_bytes())
    (tmp_path / "llama-server").write_text(
        '#!/bin/sh\nexec python /opt/engine.py "$(cat $2) $6 $(cat $7)"\n'
    )
    (tmp_path / "llama-server").chmod(0o755)
    (tmp_path / "Dockerfile").write_text(
        'FROM debian_slim\nCOPY . /opt\nENTRYPOINT ["env", "PATH=/opt:/usr/local/bin:/usr/bin"]\n'
    )
    image = lab.ada.run("build", tmp_path).stdout.split()[0]
    serve(lab.ada, "hf:lab/sight", "--image", image, "--entrypoint")
    assert facts(lab.client, "lab/sight")["word"] == f"{names[0]} --mmproj {names[2]}"


@pytest.mark.parametrize("size", [(), ALL_CORES], ids=["side by side", "without room for both"])
def test_serving_a_name_again_fails_no_request(lab, served, size):
    model = served(*size, word="old")
    with under_load(lambda: facts(lab.client, model)["word"]) as answers:
        wait_for("the old version", lambda: answers)
        served(*size, word="new", name=model)
        wait_for("the new version", lambda: "new" in answers)
    assert answers[0] == "old"
    taken = lab.bob.run(
        "model", "serve", "volume:engines", "--name", model, "--engine", "command", "x"
    )
    assert taken.returncode != 0
    assert facts(lab.client, model)["word"] == "new"


def test_an_engine_that_dies_is_an_error_and_is_replaced(lab, served):
    model, broken = served(), served(at="/absent")
    before = facts(lab.client, model)["on"]
    with pytest.raises(openai.APIError, match="ended in the middle of this answer"):
        list(chat(lab.client, model, "die", stream=True))
    wait_for("its container's end", lambda: states(lab.ada)[model] == "asleep")
    assert (second := facts(lab.client, model)["on"]) != before
    assert second not in chat(lab.client, model, f"die on {second}").choices[0].message.content
    with pytest.raises(openai.InternalServerError, match=f"hostctl model logs {broken}"):
        chat(lab.client, broken)
    wait_for("the reason", lambda: "can't open file" in lab.ada.run("model", "logs", broken).stdout)


def test_a_gated_model_of_the_hub_and_a_job_s_result_are_served_from_a_private_volume(lab, served):
    files = {"engine.py": ENGINE.read_bytes(), "a.safetensors": b"weights", "a.onnx": b"other"}
    lab.hub.add("lab/gated", files, tokens={"ada"}, is_gated=True)
    refused = lab.ada.run("model", "serve", "hf:lab/gated", timeout_s=600)
    assert "a gated model needs --secret" in refused.stderr
    lab.ada.run("secret", "create", "hub", "HF_TOKEN=ada").check_returncode()
    from_hub = served("--secret", "hub", source="hf:lab/gated", at="/engine.py")
    script = "mkdir final && cp /engines/engine.py final"
    words = ("--name", "tune", "--volume", "engines:/engines", "sh", "-c", script)
    lab.ada.run("submit", "--no-files", "--wait", *words).check_returncode()
    from_job = served(source="job:tune/final", at="/engine.py")
    with lab.hub.away():
        assert [facts(lab.client, each)["word"] for each in (from_hub, from_job)] == ["hello"] * 2
    assert lab.hub.downloads_of(b"other") == 0
    volumes = json.loads(lab.ada.run("--json", "volume", "list").stdout)["items"]
    assert {each["is_private"] for each in volumes if each["name"] != "engines"} == {True}


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["lab/tiny"], "hint: hf:ORG/NAME[@REVISION], volume:NAME/PATH or job:ID/PATH"),
        (["volume:engines/absent"], "volume engines has no absent"),
        (["volume:engines"], "has neither a GGUF file nor a model's config.json"),
        (["job:absent/x"], "there is no job absent"),
        (["hf:lab/tiny", "--idle", "2h"], "--idle"),
        (["hf:lab/tiny", "--engine", "vllm", "--gpus", "0"], "vLLM needs a GPU"),
        (["hf:lab/tiny", "--name", "a b"], "cannot be the name of a model"),
        # The hub lacks this model, so these refusals come before the download.
        (["hf:lab/absent", "--gpus", "H100:2"], "--gpus H100:2, which model lab/absent asks for"),
        (["hf:lab/absent", "--cpu", "999"], "--cpu 999, which model lab/absent asks for"),
        (["hf:lab/absent", "--memory", "9T"], "which model lab/absent asks for (the largest"),
        (["hf:lab/absent", "--host", "nope"], "name nope, which model lab/absent asks for"),
    ],
)
def test_a_wrong_source_or_option_is_explained(lab, words, said):
    assert said in lab.ada.run("model", "serve", *words).stderr


def test_a_model_keeps_its_weights_until_it_is_served_again(lab):
    ada, name = lab.ada, new_id("weights")[-12:]
    ada.run("volume", "create", name, "--private").check_returncode()
    volume = hostd.Volume.from_name(name, client=ada.client)
    command = 'exec python "$MODEL_PATH/engine.py" $(cat "$MODEL_PATH/word")'
    options = (f"volume:{name}", "--idle", "2s", "--engine", "command", "--", command)

    def word_after_a_sleep():
        wait_for("its sleep", lambda: states(ada).get(name) == "asleep")
        return facts(lab.client, name)["word"]

    def copies():
        with closing(
            sqlite3.connect(f"file:{lab.daemon.data_dir}/state.db?mode=ro", uri=True)
        ) as db:
            return [row[0] for row in db.execute("SELECT copy_id FROM served_weights")]

    put(volume, {"engine.py": ENGINE.read_bytes(), "word": b"published"})
    model = serve(ada, *options)
    assert model["volume_version"] == 1
    assert f"model {name}" in ada.run("volume", "versions", name).stdout
    (copy,) = copies()
    assert copy not in ada.run("volume", "list").stdout
    with pytest.raises(PermissionDeniedError):
        lab.bob.ask("GET", f"/volumes/{copy}/files")
    put(volume, {"word": b"later"})
    commit_often(volume)
    ada.run("-y", "volume", "prune", name).check_returncode()
    restart(lab.daemon)
    collect_old_garbage(lab.daemon)
    assert word_after_a_sleep() == "published"

    serve(ada, *options)
    assert word_after_a_sleep() == "later"
    ada.run("-y", "app", "rollback", model["app_id"]).check_returncode()
    assert word_after_a_sleep() == "published"
    ada.run("model", "stop", name).check_returncode()
    assert copies() == []
