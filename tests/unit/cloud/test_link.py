"""The measurement of a link, against a link that is played under virtual time."""

import asyncio
from contextlib import closing

import pytest

from hostd.cloud.bootstrap import link
from tests.sim.virtual_loop import VirtualLoop


@pytest.mark.parametrize(("from_lab", "to_lab"), [(12.5e6, 12.5e6), (125e6, 2.5e6), (1e5, 1e5)])
def test_each_direction_has_its_own_rate_and_a_slow_link_is_not_flooded(from_lab, to_lab):
    async def measure():
        wire = asyncio.Lock()

        async def ask(probe):
            async with wire:
                await asyncio.sleep(len(probe.data) / from_lab + probe.wanted_bytes / to_lab)
            await asyncio.sleep(0.04)
            return link.Probe()

        return await link.measure(ask, loop.time), loop.time()

    with closing(VirtualLoop(0)) as loop:
        measured, took_s = loop.run_until_complete(measure())
    assert measured == pytest.approx((from_lab, to_lab), rel=0.02)
    assert took_s < 5
