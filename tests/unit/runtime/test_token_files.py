"""Identity tokens of mounted buckets stay valid for as long as daemons run."""

import asyncio

import jwt
import pytest

from hostd.runtime.volumes import token_files
from hostd.runtime.volumes.token_files import LIFE_S, TokenFiles
from hostd.store.identity import Issuer
from hostd.store.sealing import Sealer
from tests.fakes.virtual_clock import VirtualClock


@pytest.mark.parametrize("subject", ["environment:team.dev", "environment:main:user:lab/a.b"])
async def test_tokens_of_an_earlier_daemon_are_renewed_again_and_again(
    tmp_path, monkeypatch, subject
):
    monkeypatch.setattr(token_files, "RENEW_S", 0)
    clock = VirtualClock()
    issuer = Issuer("https://lab.example.org", sealer=Sealer("ab" * 32), clock=clock)
    path = await TokenFiles(issuer, tmp_path).path(subject)
    async with asyncio.TaskGroup() as tasks:
        renewing = tasks.create_task(TokenFiles(issuer, tmp_path).run())
        for _ in range(3):
            clock.advance(int(2 * LIFE_S * 1e6))
            await asyncio.sleep(0)
            claims = jwt.decode(path.read_text(), options={"verify_signature": False})
            assert claims["sub"] == subject
            assert claims["exp"] >= clock.wall_us() / 1e6 + LIFE_S
        renewing.cancel()
