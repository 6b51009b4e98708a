"""The one HTTP proxy, for other hosts, web endpoints, sandboxes, workspaces and the model hub.

It passes a request and its answer on as they came: the same target, the same headers with their
repetitions, and the same bytes of the body. Only the headers of one connection are made anew.
A caller chooses the server, and the headers that must not cross its border. Its own HTTP server
needs ``auto_decompress=False``.
"""

from hostd.proxy.handover import MovableConnection, Passage
from hostd.proxy.headers import Headers, drop_cookies, end_to_end, scheme_of, seen_from
from hostd.proxy.messages import BEGUN, body_of, cut_off, pass_answer
from hostd.proxy.upstream import Upstream, is_websocket, new_session, unix_session

__all__ = [
    "BEGUN",
    "Headers",
    "MovableConnection",
    "Passage",
    "Upstream",
    "body_of",
    "cut_off",
    "drop_cookies",
    "end_to_end",
    "is_websocket",
    "new_session",
    "pass_answer",
    "scheme_of",
    "seen_from",
    "unix_session",
]
