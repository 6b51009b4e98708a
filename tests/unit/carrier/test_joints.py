"""A piece skips a socket pair only where it cannot overtake another."""

import os
import socket

from hostd.carrier.joints import Joints, id_of


def test_a_piece_skips_only_an_empty_pair_whose_reader_reads():
    writer, reader = socket.socketpair()
    with writer, reader:
        joint, taken = Joints().read_at(id_of(reader.fileno())), []
        for _ in range(2):
            joint.take = None
            assert not joint.offer(b"first", writer.fileno())
            writer.send(b"first")
            joint.take = taken.append
            assert reader.recv(4) == b"firs"
            assert not joint.offer(b"early", writer.fileno())
            assert reader.recv(4) == b"t"
            assert joint.offer(b"next", writer.fileno())
        assert taken == [b"next", b"next"]


def test_only_copies_of_one_socket_share_a_joint():
    joints, (one, other) = Joints(), socket.socketpair()
    with one, other, socket.socket(fileno=os.dup(one.fileno())) as copy:
        joint = joints.read_at(id_of(one.fileno()))
        assert joints.read_at(id_of(copy.fileno())) is joint
        assert joints.read_at(id_of(other.fileno())) is not joint
        assert joints.written_at(id_of(one.fileno())) is not joint
    assert joints.read_at(None) is not joints.read_at(None)
