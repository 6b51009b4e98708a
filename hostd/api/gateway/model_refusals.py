"""What the lab's address for models answers by itself, in the form that OpenAI's clients know."""

from __future__ import annotations

import json

from hostd.api.gateway.web_admission import Answered
from hostd.api.problems import shortened
from hostd.errors import Error
from hostd.log import get_logger

log = get_logger(__name__)


class RefusedError(Exception):
    """Becomes an error in the form that OpenAI's and Anthropic's clients know."""

    def __init__(self, status: int, code: str, message: str) -> None:
        super().__init__(shortened(message))
        self.status, self.code = status, code

    def answered(self) -> Answered:
        """Return the response."""
        kind = "server_error" if self.status >= 500 else "invalid_request_error"
        error = {"message": str(self), "type": kind, "param": None, "code": self.code}
        return as_json({"type": "error", "error": error}, self.status)


def as_json(document: object, status: int = 200) -> Answered:
    """Return a response with a JSON document."""
    headers = {"Content-Type": "application/json; charset=utf-8"}
    return Answered(status, json.dumps(document).encode(), headers)


def too_many(model: str, most: object) -> RefusedError:
    """Return the refusal for a person who has so many requests waiting."""
    text = f"{most} of your requests wait for model {model} already"
    return RefusedError(429, "rate_limit_exceeded", text)


def unanswered(name: str, error: Exception) -> RefusedError:
    """Name only the kind of a failure: its text may hold what the model's owner alone may read."""
    code = error.code if isinstance(error, Error) else "container_exited"
    log.info("a model has not answered", model=name, why=str(error))
    text = f"model {name} could not answer ({code}); hostctl model logs {name} says why"
    return RefusedError(503 if code == "daemon_stopped" else 502, code, text)
