"""A stand-in for vLLM under load, which runs in a container: ``python FILE``.

It loads for ``$LOAD_S`` seconds with its port closed. It works on ``$BATCH`` requests at once, takes
``$TOKEN_S`` for each token, and queues any number of further requests in their order of arrival.
A stream gets its head at once, and a request whose client has left is dropped.

After a request whose last message is ``stall``, it generates nothing while its health path answers.
With ``$METRICS`` it counts tokens as vLLM does. Each answer names the engine in ``id``.
"""

import asyncio
import json
import os
import time
import uuid

ME = uuid.uuid4().hex
TOKEN_S = float(os.environ.get("TOKEN_S", "0.02"))


class Engine:
    def __init__(self):
        self.batch = asyncio.Semaphore(int(os.environ.get("BATCH", "256")))
        self.is_stalled = False
        self.running = self.most_running = self.answered = 0
        self.busy_since = self.busy_s = 0.0
        self.responses = {}

    async def serve(self, reader, writer):
        try:
            line, *headers = (await reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
            method, target, _ = line.split()
            sizes = [e.split()[1] for e in headers if e.lower().startswith("content-length")]
            body = await reader.readexactly(int(sizes[0])) if sizes else b""
            if method != "POST":
                writer.write(self.look_up(target))
            else:
                answering = asyncio.ensure_future(self.infer(target, json.loads(body), writer))
                leaving = asyncio.ensure_future(reader.read())
                await asyncio.wait((answering, leaving), return_when=asyncio.FIRST_COMPLETED)
                answering.cancel()
                leaving.cancel()
                await asyncio.gather(answering, leaving, return_exceptions=True)
        except (asyncio.IncompleteReadError, ConnectionError):
            pass
        writer.close()

    def look_up(self, target):
        if target == "/metrics" and "METRICS" in os.environ:
            busy_s = self.busy_s + (time.monotonic() - self.busy_since if self.running else 0)
            return whole(200, f'vllm:generation_tokens_total{{engine="0"}} {busy_s // TOKEN_S}\n')
        known = {"/health": {}, "/tokenizer_info": {"eos_token": "</s>"}, **self.responses}
        found = known.get(target.partition("?")[0])
        return whole(404, {}) if found is None else whole(200, {**found, "target": target})

    async def infer(self, route, asked, writer):
        previous = asked.get("previous_response_id")
        if previous and f"/v1/responses/{previous}" not in self.responses:
            writer.write(whole(404, {"error": {"message": "no such response"}}))
            return
        if asked.get("stream"):
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
        if asked.get("messages", [{}])[-1].get("content") == "stall":
            self.is_stalled = True
        tokens, place = asked.get("max_tokens", 1), self.answered
        async with self.batch:
            if self.is_stalled:
                await asyncio.Event().wait()
            waited_for = self.answered - place
            await self.generate(tokens, writer if asked.get("stream") else None)
        self.answered += 1
        usage = {"prompt_tokens": 1, "completion_tokens": tokens}
        facts = {"most_running": self.most_running, "waited_for": waited_for}
        answer = {"id": ME, "usage": usage, "answered": self.answered, **facts}
        if route == "/v1/responses":
            answer |= {"id": f"resp_{uuid.uuid4().hex}", "engine": ME}
            self.responses[f"/v1/responses/{answer['id']}"] = answer
        writer.write(b"data: [DONE]\n\n" if asked.get("stream") else whole(200, answer))

    async def generate(self, tokens, stream):
        if not self.running:
            self.busy_since = time.monotonic()
        self.running += 1
        self.most_running = max(self.most_running, self.running)
        try:
            for _ in range(tokens if stream else 0):
                await asyncio.sleep(TOKEN_S)
                stream.write(f"data: {json.dumps({'id': ME, 'choices': [{}]})}\n\n".encode())
            await asyncio.sleep(0 if stream else tokens * TOKEN_S)
        finally:
            self.running -= 1
            if not self.running:
                self.busy_s += time.monotonic() - self.busy_since


def whole(status, body):
    text = (body if isinstance(body, str) else json.dumps(body)).encode()
    head = f"HTTP/1.1 {status} -\r\nContent-Type: application/json\r\nConnection: close\r\n"
    return f"{head}Content-Length: {len(text)}\r\n\r\n".encode() + text


async def main():
    await asyncio.sleep(float(os.environ.get("LOAD_S", "0")))
    port = int(os.environ["PORT"])
    async with await asyncio.start_server(Engine().serve, "127.0.0.1", port, backlog=2_048) as up:
        print(f"engine {ME} has started", flush=True)
        await up.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
