"""Only so many ended attempts give their resources back before their files are saved."""

import asyncio
from types import SimpleNamespace

from hostd.jobs.exits import RELEASED_MAX, Exits
from hostd.store.work.jobs import AttemptEnd


def after_ends(count, *, saved=(), is_rank=False):
    """Return the attempts that have released their resources, and those that the report names."""
    released = []

    async def run():
        exits = Exits(SimpleNamespace(waiting_ends=[]), released.append, lambda: None)
        for number in range(count):
            await exits.add(AttemptEnd(str(number), 1, "succeeded"), [], is_rank=is_rank)
        for number in saved:
            exits.remove(str(number))
        return [int(each.container_id) for each in exits.listed()]

    listed = asyncio.run(run())
    return list(map(int, released)), listed


def test_further_ends_keep_their_places():
    first = list(range(RELEASED_MAX))
    assert after_ends(RELEASED_MAX + 8) == (first, first)


def test_each_saved_attempt_lets_the_oldest_waiting_one_give_its_place_back():
    released, listed = after_ends(RELEASED_MAX + 8, saved=[0, 1])
    assert released == list(range(RELEASED_MAX + 2))
    assert listed == released[2:]


def test_an_attempt_that_is_saved_while_it_waits_is_forgotten():
    released, _ = after_ends(RELEASED_MAX + 2, saved=[RELEASED_MAX, 0])
    assert released == [*range(RELEASED_MAX), RELEASED_MAX + 1]


def test_the_end_of_a_rank_is_reported_at_once():
    assert len(after_ends(RELEASED_MAX + 8, is_rank=True)[1]) == RELEASED_MAX + 8
