"""Makes damaged and deeply nested copies of a good input, for the tests of parsers."""

import os
import random

IS_FUZZING = os.environ.get("HOSTD_TEST_FUZZ") == "1"
COUNT = 400 * int(os.environ.get("HOSTD_TEST_EXAMPLES", "50")) if IS_FUZZING else 200
EDGES = (b"\0", b"\xff", b"\x7f", b"\x80", b"\xc0", b"\xff" * 8, b"\r\n", b" ", b"\\", b"$", b"-")
EDGES += ("²".encode(), "٣".encode(), b"9" * 20, b'"', b"<<", b":", b"{")
NESTINGS = ((b"[", b"]"), (b"(", b")"), (b'{"a":', b"}"), (b"${A:-", b"}"), (b"d/", b""))
NESTINGS += ((b"**/", b""), (b"9", b""), (b"\\", b""))
DEPTH = 20_000


def damaged(good: bytes, *, keeps_size: bool = False):
    """The input itself, then copies with bytes changed, put in, doubled or cut out."""
    chance = random.Random(None if IS_FUZZING else 18)
    used = [at for at, byte in enumerate(good) if byte]
    yield good
    for _ in range(COUNT):
        data = bytearray(good)
        for _ in range(chance.randint(1, 4)):
            at = chance.choice(used) + chance.randint(0, 3)
            new = chance.choice((chance.randbytes(1), chance.choice(EDGES)))
            if keeps_size or chance.random() < 0.5:
                data[at : at + len(new)] = new
            else:
                end = at + chance.choice((0, 1, 8, len(data)))
                data[at:end] = chance.choice((b"", new, data[at:end] * 2))
        yield bytes(data[: len(good)] if keeps_size else data)


def outcomes(inputs, read, *refusals) -> set[bool]:
    """Whether inputs were read or refused; any other exception fails, with its input."""
    seen = set()
    for data in inputs:
        try:
            read(data)
        except refusals:
            seen.add(False)
        except Exception as error:
            error.add_note(f"input: {data!r:.2000}")
            raise
        else:
            seen.add(True)
    return seen


def nested(good: bytes):
    """Yield copies that have something nested or repeated very often, at a few places."""
    places = {0, len(good), good.find(b"[") + 1, good.find(b"=") + 1}
    for at in range(len(good) + 1) if IS_FUZZING else sorted(places):
        for opening, closing in NESTINGS:
            yield good[:at] + opening * DEPTH + closing * DEPTH + good[at:]
