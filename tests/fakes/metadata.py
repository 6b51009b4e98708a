"""The part of EC2's and of GCE's metadata service that tells of spot notices."""

from __future__ import annotations

import datetime
import json
from http.server import BaseHTTPRequestHandler

TOKEN = "session-token"


def metadata_handler(notices: dict[str, datetime.datetime]) -> type[BaseHTTPRequestHandler]:
    """``notices`` has, by their address, when machines will be taken back."""

    class Handler(BaseHTTPRequestHandler):
        def do_PUT(self) -> None:
            is_right = "X-aws-ec2-metadata-token-ttl-seconds" in self.headers
            self._answer(200 if is_right and self.path == "/latest/api/token" else 400, TOKEN)

        def do_GET(self) -> None:
            at = notices.get(self.client_address[0])
            if self.path == "/computeMetadata/v1/instance/preempted":
                status = 200 if self.headers["Metadata-Flavor"] == "Google" else 403
                self._answer(status, "TRUE" if at else "FALSE")
            elif self.headers["X-aws-ec2-metadata-token"] != TOKEN:
                self._answer(401, "")
            elif at and self.path == "/latest/meta-data/spot/instance-action":
                action = {"action": "terminate", "time": f"{at:%Y-%m-%dT%H:%M:%SZ}"}
                self._answer(200, json.dumps(action))
            else:
                self._answer(404, "")

        def _answer(self, status: int, text: str) -> None:
            self.send_response(status)
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text.encode())

        def log_message(self, *_: object) -> None:
            pass

    return Handler
