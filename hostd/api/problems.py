"""Errors as answers: RFC 9457 problem documents, and the middleware that makes them."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable

import msgspec
from aiohttp import ClientConnectionResetError, web

from hostd.api.invalid_values import invalid_request
from hostd.errors import (
    ConnectionError,
    Error,
    InvalidError,
    NotFoundError,
    PayloadTooLargeError,
    disk_failure,
    to_problem,
    unforeseen,
)
from hostd.ids import new_id
from hostd.log import get_logger

log = get_logger(__name__)

PROBLEM = "Hostd-Problem"
"""The document again, with a refused WebSocket, because aiohttp's client drops the body."""
PROBLEM_CHARS_MAX = 4_000
TEXT_CHARS_MAX, KEPT_CHARS = 6_000, 300
"""A longer text of a refusal repeats a huge input, so only its beginning and its end are kept."""

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


def problem_response(error: Error) -> web.Response:
    """An error as ``application/problem+json``."""
    return web.Response(
        body=msgspec.json.encode(to_problem(error)),
        status=error.http_status,
        content_type="application/problem+json",
    )


def problem_of(error: BaseException) -> Error:
    """The expected error that an exception stands for; a bug of ours is logged under a trace id."""
    problem = _expected(error)
    if problem.http_status == 500 and problem is error:  # It may hold the output of failed work.
        return problem
    problem.text, problem.hint = shortened(problem.text), problem.hint and shortened(problem.hint)
    problem.fields = {
        name: shortened(value) if isinstance(value, str) and name != "traceback" else value
        for name, value in problem.fields.items()
    }
    return problem


def shortened(text: str) -> str:
    """Return the text of an error without the middle, if it is too long to be read."""
    if len(text) <= TEXT_CHARS_MAX:
        return text
    left_out = len(text) - 2 * KEPT_CHARS
    return f"{text[:KEPT_CHARS]}[{left_out:,} more characters]{text[-KEPT_CHARS:]}"


def _expected(error: BaseException) -> Error:
    if isinstance(error, Error):
        return error
    if isinstance(error, msgspec.ValidationError | msgspec.DecodeError):
        return invalid_request(error)
    if isinstance(error, web.HTTPRequestEntityTooLarge):
        return PayloadTooLargeError(f"the request body is too large for this route: {error.text}")
    if isinstance(error, OverflowError):
        return InvalidError(f"a number of the request is out of range: {error}")
    if isinstance(error, web.RequestPayloadError):
        return InvalidError("the request body is cut off, or its encoding is wrong")
    if isinstance(error, web.HTTPBadRequest):
        return InvalidError(f"request: {error.text}")
    if isinstance(error, ClientConnectionResetError):
        return ConnectionError("the other side has hung up")
    trace_id = new_id("ev")
    log.error("request failed", trace_id=trace_id, exc_info=error)
    return disk_failure(error) or unforeseen(
        error, f"unexpected {type(error).__name__}", trace_id=trace_id
    )


def _check_address(request: web.Request) -> None:
    """A partition of a queue is any text; no other name or path has a NUL."""
    texts = (request.path, *(v for k, v in request.query.items() if k != "partition"))
    try:
        request.raw_path.encode()
    except UnicodeError:
        raise InvalidError("the address of the request is not UTF-8") from None
    if any("\0" in text for text in texts):
        raise InvalidError("the address of the request has a NUL character")


@web.middleware
async def answer_problems(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Turn what a handler raises into a problem document."""
    try:
        if "%00" in request.raw_path or not request.raw_path.isascii():
            _check_address(request)
        return await handler(request)
    except web.HTTPNotFound:
        return problem_response(NotFoundError(f"no route {request.method} {request.path}"))
    except web.HTTPMethodNotAllowed as error:
        response = problem_response(InvalidError(f"{request.path} does not take {request.method}"))
        response.set_status(405)
        response.headers["Allow"] = error.headers.get("Allow", "")
        return response
    except Exception as error:  # noqa: BLE001 - the root of a request: every error becomes an answer
        if request.writer.output_size and request.transport is not None:
            # Too late for a problem document: it would pass for the answer to the next request.
            request.transport.close()
        response = problem_response(problem := problem_of(error))
        if "Upgrade" in request.headers:
            text = json.dumps(msgspec.to_builtins(to_problem(problem)))
            if len(text) <= PROBLEM_CHARS_MAX:
                response.headers[PROBLEM] = text
        return response
