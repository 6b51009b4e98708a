"""A cache mount is its user's own, and never lets ``make`` keep the program of other sources."""

import time

import pytest
from msgspec import UNSET

from hostd.model import BuildRequest, Dockerfile, Recipe
from hostd.runtime.placed import Requester

pytestmark = pytest.mark.anyio
MAKEFILE = b"out/program: source\n\tcp source out/program\n"


def begin(workshop, step, user="ana", **fields):
    request = BuildRequest(recipe=Recipe(steps=[step]), **fields)
    return workshop.builder.build(request, Requester(user))


async def result_of(workshop, build):
    last = (await workshop.follow(build))[-1]
    assert last.problem is None, last.problem
    return workshop.read(last.image_id, "/result").decode()


def appending(options, word):
    command = f"echo {word} >> /c/words && cp /c/words /result"
    return Dockerfile(text=f"FROM debian_slim\nRUN --mount=type=cache,{options} {command}")


@pytest.mark.parametrize("options", ["target=/c", "target=/c,id=words"])
async def test_each_user_has_their_own(workshop, options):
    async def words(user, word):
        return (await result_of(workshop, begin(workshop, appending(options, word), user))).split()

    assert await words("ana", "first") == ["first"]
    assert await words("ben", "second") == ["second"]
    assert await words("ana", "third") == ["first", "third"]
    # Nor does he get the layer that she has made of her cache.
    assert await words("ben", "third") == ["second", "third"]


async def test_two_users_do_not_share_a_running_build(workshop):
    await result_of(workshop, begin(workshop, appending("target=/c,id=both", "hers")))
    same = appending("target=/c,id=both", "same")
    builds = [begin(workshop, same, user) for user in ("ana", "ben")]
    assert [await result_of(workshop, each) for each in builds] == ["hers\nsame\n", "same\n"]


async def test_a_forced_build_empties_it_once(workshop):
    await result_of(workshop, begin(workshop, appending("target=/c,id=forced", "old")))
    first, second = (appending("target=/c,id=forced", word).text for word in ("one", "two"))
    both = Dockerfile(text=f"{first}\n{second.partition(chr(10))[2]}")
    assert await result_of(workshop, begin(workshop, both, force=True)) == "one\ntwo\n"


async def making(workshop, source, *, cache, between="", word="1", has_times=True):
    """Return a step that makes a program of a source which was saved just now."""
    context = [await workshop.upload("Makefile", MAKEFILE), await workshop.upload("source", source)]
    text = f"""FROM debian_slim AS sources
        WORKDIR /{cache}
        COPY . .
        {between}
        RUN --mount=type=cache,id={cache},target=out true {word} && make && cp out/program /result"""
    times_ns = {"Makefile": 10**18, "source": time.time_ns()} if has_times else UNSET
    return Dockerfile(text=text, context=context, times_ns=times_ns)


@pytest.mark.parametrize(
    ("cache", "between", "has_times"),
    [
        ("directly", "", True),
        ("configured", "RUN touch configured", True),
        ("staged", "RUN touch configured\nFROM sources", True),
        ("untimed", "RUN touch configured", False),
    ],
)
async def test_an_edit_and_its_revert_both_reach_the_program(workshop, cache, between, has_times):
    async def program(source, word="1"):
        options = {"cache": cache, "between": between, "word": word, "has_times": has_times}
        return await result_of(workshop, begin(workshop, await making(workshop, source, **options)))

    assert await program(b"first") == "first"
    assert await program(b"edited") == "edited"
    # The copy comes from the cache, and the cache mount has the program of the edit.
    assert await program(b"first", word="2") == "first"
