"""Runs hostctl, and lists each step at which its main thread waits for a distant host.

The last line of standard error is that list in JSON. No clock is involved: a step counts if the
thread has sent something since the last one and cannot go on without the answer.
"""

import atexit
import json
import sys
import threading

from hostd.cli import main
from hostd.sdk import client, steady, tls, websocket
from hostd.sdk.link import carrier, keeper
from hostd.sdk.transfer import upload_streams

waits = []


def count(owner, name, describe):
    original = getattr(owner, name)

    def counted(*args, **keywords):
        if threading.current_thread() is threading.main_thread():
            waits.extend(describe(*args))
        return original(*args, **keywords)

    setattr(owner, name, counted)


def request_of(connection):
    link = connection.sock.link
    has_gone_with_handshake = link.carrier.position == link.state._sent
    return [] if has_gone_with_handshake else [link.path]


def report():
    keeper.say_goodbye()
    sys.stderr.write(json.dumps(waits) + "\n")


if __name__ == "__main__":
    count(tls, "_dial", lambda *_: ["TCP", "TLS"])
    count(carrier.Carrier, "__init__", lambda *_: ["link"])
    count(client._Connection, "answer", request_of)
    count(websocket, "connect", lambda *_: ["WebSocket"])
    count(steady.SteadyStream, "add", lambda *_: ["call"])
    count(upload_streams.Sender, "_begin", lambda *_: ["upload"])
    count(keeper, "_is_confirmed", lambda link, _: [] if link.is_over else ["goodbye"])
    atexit.register(report)
    sys.exit(main())
