"""Downloads from the Hugging Face hub; imported when needed, since it loads ssl."""

from __future__ import annotations

import os
import urllib.error
import urllib.request
from collections.abc import Iterator
from http.client import HTTPException
from typing import Any
from urllib.parse import urlsplit

from hostd.cli.units import size
from hostd.errors import ConnectionError, NotFoundError

HUB = "https://huggingface.co"
SILENT_S_MAX = 120.0
"""A mirror may have to fetch a file before it sends the first byte."""
READ_BYTES = 1 << 20


class _Redirects(urllib.request.HTTPRedirectHandler):
    """Large files lie on other servers, which must not learn the token."""

    def redirect_request(self, req: urllib.request.Request, *rest: Any, **named: Any) -> Any:
        new = super().redirect_request(req, *rest, **named)
        if new is not None and urlsplit(new.full_url)[:2] != urlsplit(req.full_url)[:2]:
            new.remove_header("Authorization")
        return new


def download(path: str) -> Iterator[bytes]:
    """What the hub has at a path, in pieces."""
    url = f"{(os.environ.get('HF_ENDPOINT') or HUB).rstrip('/')}/{path}"
    token = os.environ.get("HF_TOKEN", "").strip()
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    try:
        request = urllib.request.Request(url, headers=headers)
        with urllib.request.build_opener(_Redirects).open(request, timeout=SILENT_S_MAX) as answer:
            while piece := answer.read(READ_BYTES):
                yield piece
            if answer.length:
                raise HTTPException(f"the last {size(answer.length)} did not come")
    except urllib.error.HTTPError as error:
        error.close()
        text = f"{url} answers with status {error.code}"
        if error.code in (401, 403, 404):
            raise NotFoundError(
                text, hint="check the name; a private or gated repository needs HF_TOKEN"
            ) from None
        raise ConnectionError(text, hint="run the command again later") from None
    except (OSError, HTTPException, ValueError) as error:
        raise ConnectionError(
            f"{url} cannot be read: {error}", hint="the same command goes on where it was"
        ) from error
