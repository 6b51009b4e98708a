"""Both ends of a link, joined by carriers that break at random bytes."""

import random

import pytest

from hostd.shared.link_protocol import ACK, DATA, WINDOW_BYTES, LinkState, ProtocolError, frame_head


@pytest.mark.parametrize("seed", range(5))
def test_every_byte_arrives_once_wherever_carriers_break(seed):
    chance, ends = random.Random(seed), (LinkState(), LinkState())
    wires, sent, got = ([bytearray(), bytearray()] for _ in range(3))
    for _ in range(3_000):
        side, size = chance.randrange(2), chance.randint(1, 40)
        match chance.choice(["send", "carry", "carry", "carry", "consume", "ack", "break"]):
            case "send":
                sent[side] += (data := chance.randbytes(size))
                wires[side] += ends[side].send(memoryview(data)) + data
            case "carry":
                ends[1 - side].feed(bytes(wires[side][:size]))
                del wires[side][:size]
            case "consume" if ends[1 - side].inbox:
                got[side] += ends[1 - side].consume(size)
            case "ack":
                wires[side] += ends[side].ack()
            case "break":
                wires = [bytearray(ends[n].resume(ends[1 - n].received)) for n in (0, 1)]
    for side in (0, 1):
        ends[1 - side].feed(bytes(wires[side]))
        assert got[side] + b"".join(ends[1 - side].inbox) == sent[side]


def test_only_consumed_bytes_make_room():
    sender, receiver = LinkState(), LinkState()
    receiver.feed(sender.send(memoryview(b"abcde")) + b"abcde")
    receiver.consume(2)
    sender.feed(receiver.ack())
    assert sender.room == WINDOW_BYTES - 3


@pytest.mark.parametrize("frame", [(DATA, WINDOW_BYTES + 1), (ACK, 1), (9, 0)])
def test_an_impossible_frame_is_refused(frame):
    with pytest.raises(ProtocolError, match="is not valid"):
        LinkState().feed(frame_head(*frame))
