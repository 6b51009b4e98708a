"""A client's end of the shared memory for large payloads."""

import socket
from contextlib import closing

from hostd.runner import shared


def test_a_client_of_a_follower_does_not_wait_for_shared_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(shared, "TIMEOUT_S", 86_400.0)
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as silent:
        silent.bind("memory.sock")
        silent.listen()
        with closing(shared.Mailbox("memory.sock", key=1)) as mailbox:
            assert mailbox.put([b"payload"]) is None
