"""Serves the stand-in for vLLM, and asks it from thousands of connections at once."""

import asyncio
import json
import resource
from contextlib import asynccontextmanager
from dataclasses import dataclass

from hostd.ids import new_id
from tests.fakes import queueing_engine
from tests.model_lab import serve

VOLUME = "queueing-engine"


def put_engine(who):
    who.run("volume", "create", VOLUME).check_returncode()
    who.run("volume", "put", VOLUME, queueing_engine.__file__, "engine.py").check_returncode()


def serve_engine(who, *options, **variables):
    """Serve it under a new name with these variables, and return the name."""
    name = f"lab/{new_id('mo')[-8:]}"
    env = [word for key, value in variables.items() for word in ("--env", f"{key}={value}")]
    command = ("--engine", "command", "--", 'exec python "$MODEL_PATH"')
    serve(who, f"volume:{VOLUME}/engine.py", "--name", name, *options, *env, *command)
    return name


def listed(who, model):
    return next(each for each in who.ask("GET", "/models")["items"] if each["id"] == model)


def idle_engines(who, model):
    app_id = listed(who, model)["app_id"]
    containers = who.ask("GET", "/containers")["items"]
    return sum(each["app_id"] == app_id and each["state"] == "idle" for each in containers)


@dataclass(frozen=True)
class Asker:
    """One person's client. It costs far less processor time than OpenAI's."""

    address: str
    key: str

    @classmethod
    def of(cls, who):
        most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
        return cls(who.daemon.settings["web.listen"], who.run("model", "key").stdout.strip())

    async def request(self, method, target, document=None, **headers):
        """Return the status and the JSON of the answer."""
        body = "" if document is None else json.dumps(document)
        headers = {"Authorization": f"Bearer {self.key}", "Content-Length": len(body), **headers}
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        reader, writer = await asyncio.open_connection(*self.address.split(":"))
        try:
            writer.write(f"{method} {target} HTTP/1.0\r\nHost: lab\r\n{lines}\r\n{body}".encode())
            head, _, answer = (await reader.read()).partition(b"\r\n\r\n")
        finally:
            writer.close()
        return int(head.split()[1]), json.loads(answer or "null")

    async def chat(self, model, *texts, tokens=1):
        """Return the engine's answer; any other status than 200 fails."""
        messages = [{"role": "user", "content": each} for each in texts]
        asked = {"model": model, "max_tokens": tokens, "messages": messages}
        status, answer = await self.request("POST", "/v1/chat/completions", asked)
        assert status == 200, answer
        return answer

    @asynccontextmanager
    async def batch(self, model, clients, *, tokens):
        """Keep so many requests open while this lasts, and yield the list of their answers."""
        answers = []

        async def keep_asking(number):
            while True:
                answers.append(await self.chat(model, f"{number} {len(answers)}", tokens=tokens))

        tasks = [asyncio.create_task(keep_asking(number)) for number in range(clients)]
        try:
            yield answers
        finally:
            for task in tasks:
                task.cancel()
            for outcome in await asyncio.gather(*tasks, return_exceptions=True):
                if isinstance(outcome, Exception):
                    raise outcome
