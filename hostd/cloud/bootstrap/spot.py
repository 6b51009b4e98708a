"""Asks the metadata service of this instance whether the cloud is about to take it back."""

from __future__ import annotations

import datetime
import json
from http import HTTPStatus

import aiohttp

from hostd.cloud.bootstrap.boot import Notice
from hostd.errors import ConnectionError
from hostd.model.cloud import ProviderName

TIMEOUT_S = 3.0
EC2_NOTICE_S = 120.0
GCE_NOTICE_S = 30.0


async def read_notice(provider: ProviderName, url: str, now_us: int) -> Notice | None:
    """The notice, if there is one. No proxy is used.

    Raises:
        ConnectionError: the service does not answer as it should.
    """
    timeout = aiohttp.ClientTimeout(total=TIMEOUT_S)
    try:
        async with aiohttp.ClientSession(url, timeout=timeout) as session:
            return await (_of_ec2(session, now_us) if provider == "aws" else _of_gce(session))
    except (aiohttp.ClientError, OSError, ValueError) as error:
        why = str(error) or "no answer"
        raise ConnectionError(f"the metadata service at {url} cannot be used: {why}") from error


async def _of_ec2(session: aiohttp.ClientSession, now_us: int) -> Notice | None:
    headers = {"X-aws-ec2-metadata-token-ttl-seconds": "60"}
    async with session.put("/latest/api/token", headers=headers, raise_for_status=True) as answer:
        headers = {"X-aws-ec2-metadata-token": await answer.text()}
    async with session.get("/latest/meta-data/spot/instance-action", headers=headers) as answer:
        if answer.status == HTTPStatus.NOT_FOUND:
            return None
        answer.raise_for_status()
        text = await answer.text()
    try:
        at = datetime.datetime.fromisoformat(json.loads(text)["time"])
        left_s = min(max(at.timestamp() - now_us / 1e6, 0.0), EC2_NOTICE_S)
    except ValueError, KeyError, TypeError:
        left_s = 0.0  # It is a notice all the same.
    return Notice(left_s=left_s, text="EC2's interruption notice")


async def _of_gce(session: aiohttp.ClientSession) -> Notice | None:
    path, headers = "/computeMetadata/v1/instance/preempted", {"Metadata-Flavor": "Google"}
    async with session.get(path, headers=headers, raise_for_status=True) as answer:
        if (await answer.text()).strip() != "TRUE":
            return None
    return Notice(left_s=GCE_NOTICE_S, text="GCE's preemption notice")
