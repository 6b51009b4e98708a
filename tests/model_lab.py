"""People who serve models on a test daemon and ask them with OpenAI's own client."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any

import openai
import psutil

from tests.daemon_process import DaemonProcess
from tests.unix_accounts import Person

SMOL = "HuggingFaceTB/SmolLM2-135M-Instruct"


def serve(who: Person, *words: object) -> dict[str, Any]:
    done = who.run("--json", "model", "serve", *words, timeout_s=1_800)
    assert done.returncode == 0, done.stderr
    model: dict[str, Any] = json.loads(done.stdout)
    return model


def client_of(who: Person, *options: str) -> openai.OpenAI:
    """A client with a new key. It repeats nothing, so that every failure shows."""
    key = who.run("model", "key", *options).stdout.strip()
    url = f"http://{who.daemon.settings['web.listen']}/v1"
    direct = openai.DefaultHttpxClient(trust_env=False)
    return openai.OpenAI(base_url=url, api_key=key, max_retries=0, timeout=300, http_client=direct)


def states(who: Person) -> dict[str, str]:
    return {each["id"]: each["state"] for each in who.ask("GET", "/models")["items"]}


def engines_of(daemon: DaemonProcess) -> list[psutil.Process]:
    """The living processes of llama.cpp in this daemon's containers."""
    assert daemon.process is not None
    found = []
    for each in psutil.Process(daemon.process.pid).children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if each.name() == "llama-server" and each.status() != psutil.STATUS_ZOMBIE:
                found.append(each)
    return found


def chat(client: openai.OpenAI, model: str, text: str = "hi", **options: Any) -> Any:
    messages: Any = [{"role": "user", "content": text}]
    return client.chat.completions.create(model=model, messages=messages, **options)


@contextmanager
def under_load(ask: Callable[[], Any], clients: int = 3) -> Iterator[list[Any]]:
    """Ask again and again while the block runs; yields the answers, and raises any failure."""
    answers: list[Any] = []
    is_over = threading.Event()

    def keep_asking() -> None:
        while not is_over.wait(0.02):
            answers.append(ask())

    with ThreadPoolExecutor(clients) as pool:
        asking = [pool.submit(keep_asking) for _ in range(clients)]
        try:
            yield answers
        finally:
            is_over.set()
            for each in asking:
                each.result()
