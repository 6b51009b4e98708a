"""A stand-in for an engine with a large batch: ``python FILE``, with its port in ``$PORT``.

At each step it sends one token to every open stream, in an event of the size that vLLM sends.
A token's text is the time of its step. The prompt ``die`` ends the process after ``max_tokens``.
The answer to ``unframed`` has no chunks, and ends with its connection.
"""

import asyncio
import json
import os
import time

STEP_S = 0.02
PROMPT_TOKENS = 5
EVENT = (
    b'data: {"id":"chatcmpl-0123456789abcdef0123456789abcdef","object":"chat.completion.chunk",'
    b'"created":1700000000,"model":"lab/tokens","choices":[{"index":0,"delta":{"content":"%f"},'
    b'"logprobs":null,"finish_reason":null}]}\n\n'
)
CHUNKED = b"Transfer-Encoding: chunked\r\n"
HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n%b\r\n" % CHUNKED
streams = {}


def chunk(data):
    return b"%x\r\n%b\r\n" % (len(data), data)


async def serve(reader, writer):
    try:
        head = (await reader.readuntil(b"\r\n\r\n")).lower()
        if not head.startswith(b"post"):
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            return
        length = int(head.partition(b"content-length:")[2].split()[0])
        asked = json.loads(await reader.readexactly(length))
        asked["is_unframed"] = asked["messages"][-1]["content"] == "unframed"
        writer.write(HEAD.replace(CHUNKED, b"") if asked["is_unframed"] else HEAD)
        streams[writer] = [asked["max_tokens"], asked]
        await reader.read()
    except (ConnectionError, asyncio.IncompleteReadError):
        pass
    finally:
        if streams.pop(writer, None):
            print("the client has left", flush=True)
        writer.close()


def finish(writer, asked):
    if asked["messages"][-1]["content"] == "die":
        os._exit(1)
    if asked["is_unframed"]:
        writer.write(b"data: [DONE]\n\n")
        writer.close()
        return
    usage = {"prompt_tokens": PROMPT_TOKENS, "completion_tokens": asked["max_tokens"]}
    if asked.get("stream_options", {}).get("include_usage"):
        writer.write(chunk(b"data: %b\n\n" % json.dumps({"choices": [], "usage": usage}).encode()))
    writer.write(chunk(b"data: [DONE]\n\n") + chunk(b""))


async def main():
    async with await asyncio.start_server(serve, "127.0.0.1", os.environ["PORT"], backlog=1_024):
        while True:
            await asyncio.sleep(STEP_S)
            event = EVENT % time.time()
            token = chunk(event)
            for writer, stream in list(streams.items()):
                if stream[0]:
                    writer.write(event if stream[1]["is_unframed"] else token)
                    stream[0] -= 1
                else:
                    finish(writer, streams.pop(writer)[1])


if __name__ == "__main__":
    asyncio.run(main())
