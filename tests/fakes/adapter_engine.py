#!/usr/bin/env python3
"""A stand-in for vLLM or SGLang with adapters. It answers with the weights that it would use.

It chooses them as those engines do. vLLM uses its base model if a request names no model. SGLang
does so unless the name is ``BASE:ADAPTER``, and on ``/v1/responses`` whatever the name is.
"""

import argparse
import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

options = argparse.ArgumentParser(allow_abbrev=False)
options.add_argument("words", nargs="*")
options.add_argument("--model-path")
options.add_argument("--served-model-name")
options.add_argument("--lora-modules", "--lora-paths", nargs="+", default=[])
options.add_argument("--port", type=int)


class Engine(BaseHTTPRequestHandler):
    def _answer(self, status, value):
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        self._answer(200, {})

    def do_POST(self):
        name = json.loads(self.rfile.read(int(self.headers["Content-Length"]))).get("model")
        adapters = dict(each.split("=", 1) for each in given.lora_modules)
        if given.model_path:
            name = None if self.path == "/v1/responses" else (name or "").partition(":")[2]
        elif name == given.served_model_name and name not in adapters:
            name = None
        if name and name not in adapters:
            return self._answer(404, {"error": {"message": f"no adapter {name}"}})
        files = [Path(given.model_path or given.words[1], "model.safetensors")]
        files += [Path(adapters[name], "adapter_model.safetensors")] if name else []
        return self._answer(200, {"weights": "+".join(each.read_text() for each in files)})


if __name__ == "__main__":
    given = options.parse_known_args()[0]
    ThreadingHTTPServer(("127.0.0.1", given.port), Engine).serve_forever()
