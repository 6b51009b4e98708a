"""Records about the models behind the lab's OpenAI-compatible address."""

from __future__ import annotations

from typing import Annotated, Final, Literal

from msgspec import Meta

from hostd.model.base import Name, Record, Reply

NAME_VARIABLE: Final = "HOSTD_MODEL_NAME"
"""A deployed web function serves the model that this variable of it names."""
BY_ENVIRONMENT: Final = "/environments/"
"""Begins the base URL of the models of any environment but ``main``."""
ROUTES_BESIDE_V1: Final = (
    *("/tokenize", "/detokenize", "/apply-template", "/infill", "/pooling", "/classify"),
    *("/score", "/rerank", "/v2/rerank", "/v2/embed"),
)
HEALTH, TOKENIZER_INFO = "/health", "/tokenizer_info"
_BESIDE_V1: Final = "|".join((*ROUTES_BESIDE_V1, HEALTH, TOKENIZER_INFO))
MODELS_PATH: Final = rf"(?:{BY_ENVIRONMENT}([\w.-]+))?(/v1(?:/.*)?|{_BESIDE_V1})"
"""Matches the paths of the web port that belong to models: their environment, and their route."""


def base_path(environment: str) -> str:
    """Return the path of the base URL for an environment's models."""
    return "/v1" if environment == "main" else f"{BY_ENVIRONMENT}{environment}/v1"


class ServedModelInfo(Reply, frozen=True, kw_only=True):
    """A model that the lab serves."""

    id: str
    """What requests name as their ``model``."""
    adapters: list[str] = []
    """The further names of LoRA adapters for which the same engine answers."""
    environment: str
    url: str
    """The base URL for OpenAI's clients; empty if this host serves no web endpoints."""
    hint: str = ""
    """What to do if the reader's machine cannot reach that URL."""
    source: str
    engine: str
    volume_version: int | None = None
    """The version of its volume that it keeps. With None, each start reads the newest."""
    app_id: str
    owner: str
    state: Literal["asleep", "starting", "ready", "busy"]
    containers: int
    requests_queued: int
    requests_running: int
    created_at_us: int


class ModelUsageRow(Reply, frozen=True, kw_only=True):
    """Requests and tokens of one combination of keys; a key that was not asked for is None."""

    id: str
    """The keys, joined by ``/``."""
    user: str | None = None
    group: str | None = None
    week: str | None = None
    model: str | None = None
    requests: int
    input_tokens: int
    output_tokens: int


class ModelUsageReport(Reply, frozen=True, kw_only=True):
    """The use of models in whole days (UTC): the latest week first, then the most output."""

    since: str
    until: str
    """The last day that counts."""
    by: list[str]
    items: list[ModelUsageRow]
    total: ModelUsageRow
    next_cursor: str | None = None


class ChatTurn(Record, frozen=True, kw_only=True):
    """An earlier prompt of a chat, and its answer."""

    prompt: Annotated[str, Meta(max_length=100_000)]
    answer: Annotated[str, Meta(max_length=1_000_000)]


class ModelPrompt(Record, frozen=True, kw_only=True):
    """The next message for a chat model."""

    model: Annotated[str, Meta(max_length=1_000)]
    environment: Name = "main"
    prompt: Annotated[str, Meta(min_length=1, max_length=100_000)]
    earlier: Annotated[list[ChatTurn], Meta(max_length=1_000)] = []
