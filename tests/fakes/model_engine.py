"""A stand-in for an OpenAI-compatible engine, which runs in a container: ``python FILE [WORD]``.

It answers with its word. The last message steers it: ``hold`` streams one token and then waits
until somebody sends ``release``, ``die`` ends the process after one token, and ``die on HOST`` before it.
It loads for ``$LOAD_S`` seconds: with its port closed, or answering 503 if ``$LISTENS_EARLY`` is set.
Like a real engine it takes time for each token, refuses too many requests, and closes idle connections.
"""

import email
import json
import os
import select
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

WORD = sys.argv[1] if len(sys.argv) > 1 else "hello"
USAGE = {"prompt_tokens": 5, "completion_tokens": 2, "total_tokens": 7}
READY_AT = time.monotonic() + float(os.environ.get("LOAD_S", "0.5"))
TOKEN_S = 0.02
slots = threading.Semaphore(int(os.environ.get("SLOTS", "32")))
released = threading.Event()


def problem(message):
    return {"error": {"message": message, "type": "invalid_request_error"}}


def completion(asked, kind, choices):
    names = {"id": "chatcmpl-1", "object": kind, "model": asked.get("model", "")}
    return {**names, "created": int(time.time()), "choices": choices}


class Engine(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    timeout = 5  # As in uvicorn, which vLLM uses.

    def parse_request(self):
        self.connection.settimeout(None)
        return super().parse_request()

    def handle_one_request(self):
        self.connection.settimeout(self.timeout)
        super().handle_one_request()

    def log_message(self, *_):
        pass

    def _whole(self, status, body, kind="application/json"):
        text = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Type", kind)
        if status == 429:
            self.send_header("Retry-After", "1")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def _event(self, data):
        time.sleep(TOKEN_S)
        text = f"data: {data if isinstance(data, str) else json.dumps(data)}\n\n".encode()
        self.wfile.write(b"%x\r\n%b\r\n" % (len(text), text))

    def do_GET(self):
        self._whole(200 if time.monotonic() >= READY_AT else 503, {})

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if not slots.acquire(blocking=False):
            return self._whole(429, problem("all slots are taken"))
        try:
            time.sleep(TOKEN_S)
            if self.path == "/v1/audio/speech":
                return self._whole(200, b"RIFF\xff", "audio/wav")
            if self.path == "/v1/audio/transcriptions":
                return self._whole(200, {"text": f"{len(self._file_in(body))} bytes"})
            return self._infer(json.loads(body))
        finally:
            slots.release()

    def _file_in(self, form):
        head = f"Content-Type: {self.headers['Content-Type']}\r\n\r\n".encode()
        parts = email.message_from_bytes(head + form).get_payload()
        return next(each for each in parts if each.get_filename()).get_payload(decode=True)

    def _infer(self, asked):
        if self.path == "/v1/embeddings":
            data = [{"object": "embedding", "index": 0, "embedding": [float(len(asked["input"]))]}]
            names = {"object": "list", "model": asked.get("model", "")}
            usage = {"prompt_tokens": 3, "total_tokens": 3}
            return self._whole(200, {**names, "data": data, "usage": usage})
        if self.path != "/v1/chat/completions":
            return self._whole(200, {"route": self.path, "key": self.headers["X-Api-Key"]})
        order = asked["messages"][-1]["content"]
        if order == "refuse":
            return self._whole(400, problem("the prompt is too long"))
        if order == f"die on {os.uname().nodename}":
            os._exit(1)
        if order == "release":
            released.set()
        if not asked.get("stream"):
            facts = {"word": WORD, "key": self.headers["Authorization"], "on": os.uname().nodename}
            message = {"role": "assistant", "content": json.dumps(facts)}
            choices = [{"index": 0, "message": message, "finish_reason": "stop"}]
            answer = completion(asked, "chat.completion", choices)
            return self._whole(200, {**answer, "usage": USAGE})
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        self._stream(order, asked)
        return None

    def _stream(self, order, asked):
        tells_usage = asked.get("stream_options", {}).get("include_usage")

        def send(choices, usage=None):
            chunk = completion(asked, "chat.completion.chunk", choices)
            # If the usage is asked for, each chunk has that key, and only the last has a value.
            self._event({**chunk, "usage": usage} if tells_usage else chunk)

        if order == "hold":
            released.clear()
        text = WORD
        if order == "repeat":
            text = "|".join(f"{each['role']}: {each['content']}" for each in asked["messages"])
        send([{"index": 0, "delta": {"role": "assistant", "content": text}, "finish_reason": None}])
        if order == "die":
            os._exit(1)
        while order == "hold" and not released.is_set():
            if select.select([self.connection], [], [], 0.02)[0]:
                print("the client has left", flush=True)
                self.close_connection = True
                return
        send([{"index": 0, "delta": {"content": "!"}, "finish_reason": "stop"}])
        if tells_usage:
            send([], USAGE)
        self._event("[DONE]")
        self.wfile.write(b"0\r\n\r\n")


if __name__ == "__main__":
    if "LISTENS_EARLY" not in os.environ:
        time.sleep(max(READY_AT - time.monotonic(), 0))
    ThreadingHTTPServer.request_queue_size = 128
    ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Engine).serve_forever()
