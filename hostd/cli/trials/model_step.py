"""The step that serves a small model, asks it, lets it fall asleep, and wakes it."""

from __future__ import annotations

import http.client
import json
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from urllib.parse import urlsplit

from hostd.cli.trials.lab import MODEL, Lab
from hostd.cli.trials.trial import LOG_LINES, FailedError, SkippedError, Steps, Trial, Waiting
from hostd.errors import Error
from hostd.sdk.api import routes
from hostd.sdk.api.replies import ServedModelInfo
from hostd.sdk.gpus import engine_builds
from hostd.sdk.logs import Logs
from hostd.sdk.serving.model_app import stored_name

QUESTION, ANSWER = "What is the capital of France?", "paris"
FIX = (
    "the engine's log is in the report; check that the hosts reach the package indexes and Hugging"
    " Face, or name another model with --model"
)
OPEN_THE_WEB = (
    "set web.listen on the hosts to an address that this machine reaches, and open its port"
)


def downloads(lab: Lab) -> Iterator[str]:
    """Yield what serving the model downloads."""
    if (source := lab.options.model or MODEL).startswith("hf:"):
        yield f"{source[3:]}, from Hugging Face{' (about 270 MB)' if source == MODEL else ''}"
    if lab.device == "cuda" and engine_builds.runs_vllm(map(engine_builds.card_of, lab.gpus)):
        yield "vLLM with its PyTorch and kernels, from the indexes of these projects (many GB)"
        return
    yield f"llama.cpp, from conda-forge (about {'1 GB' if lab.device == 'cuda' else '300 MB'})"
    if not source.endswith(".gguf"):
        yield "its converter with the default PyTorch, from the lab's package index (up to 3 GB)"


def check_model(lab: Lab) -> Steps:
    """Serve the model with the engine that ``hostctl model serve`` chooses."""
    trial = lab.trial()
    return trial.attempt(_check(lab, trial), FIX)


def _check(lab: Lab, trial: Trial) -> Steps:
    api = lab.settings.api
    yield from _serve(lab, trial)
    model = _find(lab)
    if not model["url"]:
        raise SkippedError("models have no address, because web.listen is empty")
    if model["hint"]:
        raise FailedError(model["hint"], OPEN_THE_WEB)
    wanted = {"environments": [model["environment"]], "name": lab.name}
    record = api.call(routes.create_proxy_token(body=wanted))
    trial.afterwards("the model's key", lambda: api.call(routes.revoke_proxy_token(record["id"])))
    key = f"{record['id']}.{record['secret']}"
    try:
        took_s = yield from _ask(lab, trial, model["url"], key)
        where = "a GPU" if lab.device == "cuda" else "the CPU"
        yield trial.say("ok", f"{model['engine']} starts on {where} and answers in {took_s:.1f} s")
        while (now := _find(lab))["state"] != "asleep" or now["containers"]:
            yield from trial.pause("the model has yet to fall asleep")
        took_s = yield from _ask(lab, trial, model["url"], key)
        yield trial.say("ok", f"it sleeps when idle, and wakes and answers in {took_s:.1f} s")
    except FailedError:
        with suppress(Error):
            entries = Logs(model["app_id"], lab.settings.client()).tail(LOG_LINES)
            trial.log = [each.message.rstrip() for each in entries]
        raise


def _serve(lab: Lab, trial: Trial) -> Steps:
    options = ["--gpus", "0", "--cpu", "1"]
    if lab.device == "cuda":
        lab.free_gpu()
        options = ["--gpus", "1"]
    options += [f"--host={each['id']}" for each in lab.hosts]
    volume = stored_name(lab.name, lab.user)
    trial.afterwards_run(f"volume {volume}", "volume", "delete", "--force", volume)
    for job in (f"{each}-{stored_name(lab.name)}" for each in ("fetch", "convert")):
        trial.afterwards_run(f"job {job}", "job", "cancel", "--mine", "--name", job)
    trial.afterwards_run(f"model {lab.name}", "model", "stop", lab.name)
    source = lab.options.model or MODEL
    yield from trial.hostctl("model", "serve", source, "--name", lab.name, "--idle=5s", *options)


def _find(lab: Lab) -> ServedModelInfo:
    for each in lab.settings.api.call(routes.list_models(), retry=True)["items"]:
        if each["id"] == lab.name:
            return each
    raise FailedError(f"somebody has stopped the model {lab.name}", "run this step again")


def _ask(lab: Lab, trial: Trial, url: str, key: str) -> Waiting[float]:
    """Return the seconds until the right answer. A faulty kernel gives fluent nonsense."""
    began_s = time.monotonic()
    status, text = yield from trial.call("the engine is starting", lambda: _post(lab, url, key))
    try:
        answer = json.dumps(json.loads(text)["choices"][0]["message"])
    except (ValueError, LookupError, TypeError):
        with suppress(ValueError, LookupError, TypeError):
            # The message goes on to name the model's log, which ends with this check.
            text = str(json.loads(text)["error"]["message"]).partition("; hostctl")[0]
        raise FailedError(f"the model answers with status {status}: {text}") from None
    if ANSWER not in answer.lower():
        raise FailedError(f'the model answers "{QUESTION}" with {answer}')
    return time.monotonic() - began_s


def _post(lab: Lab, url: str, key: str) -> tuple[int, str]:
    messages = [{"role": "user", "content": QUESTION}]
    body = json.dumps({"model": lab.name, "messages": messages, "temperature": 0, "max_tokens": 64})
    headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
    try:
        with closing(_connection(lab, url)) as connection:
            connection.request("POST", f"{urlsplit(url).path}/chat/completions", body, headers)
            response = connection.getresponse()
            return response.status, response.read(1 << 16).decode(errors="replace").strip()
    except (OSError, http.client.HTTPException) as error:
        raise FailedError(f"{url} does not answer: {error}", OPEN_THE_WEB) from error


def _connection(lab: Lab, url: str) -> http.client.HTTPConnection:
    import ssl

    address, timeout_s = urlsplit(url).netloc, lab.timer.limit_s + 1
    if url.startswith("http:"):
        return http.client.HTTPConnection(address, timeout=timeout_s)
    context = ssl.create_default_context()
    with suppress(Error):  # A lab with a certificate of its site offers no CA.
        authority = lab.settings.client().request_bytes("GET", "/ca.crt")
        context.load_verify_locations(cadata=authority.decode())
    return http.client.HTTPSConnection(address, timeout=timeout_s, context=context)
