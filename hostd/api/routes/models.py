"""The routes that list and try served models. Other requests come to ``gateway/model_gate``."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import Who
from hostd.api.gateway.model_gate import EVENTS, ModelGate
from hostd.api.gateway.web_exchange import WebClient
from hostd.api.reader_address import ReaderAddresses
from hostd.api.route import route
from hostd.config import Config
from hostd.control.apps.served_models import ServedModels
from hostd.model.served_models import ModelPrompt, ServedModelInfo
from hostd.peer.people import PeopleTLS


@route("GET /models", public=False)
async def list_models(
    config: Config,
    models: ServedModels,
    tls: PeopleTLS,
    addresses: ReaderAddresses,
    request: web.Request,
) -> list[ServedModelInfo]:
    """List the models behind the OpenAI-compatible address."""
    reader, listen, origin, hint = addresses.reader_of(request), config.web.listen, "", ""
    if reader.models_url:
        origin = reader.models_url
    elif listen:
        origin = reader.web_origin or tls.url_at(listen)
        hint = (
            "" if reader.web_origin else addresses.loopback_hint(reader, listen.rpartition(":")[2])
        )
    return [models.info(each, origin=origin, hint=hint) for _, each in sorted(models.all().items())]


@route("POST /models/chat", public=False, media=EVENTS, event="tried a model")
async def try_model(
    gate: ModelGate, client: WebClient, request: web.Request, who: Who, wanted: ModelPrompt
) -> web.StreamResponse:
    """Send one prompt to a chat model, and stream its answer.

    The web UI uses this route, because its pages cannot reach the port of the models' address.
    """
    return await gate.try_out(request, client, who.name, wanted)
