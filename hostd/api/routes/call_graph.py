"""The route for the calls that a call's code made, and theirs.

Spawned ones are in the store; those that it waited for are in the scheduler and the history.
"""

from __future__ import annotations

from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.border import own_call
from hostd.api.route import V1, Route, reply
from hostd.api.services import services_of
from hostd.control.calls import DEPTH_MAX, NODES_MAX, _children, _node, find_call
from hostd.model import CallNode


async def show_graph(request: web.Request) -> web.Response:
    """GET /api/v1/calls/{id}/graph: level by level, two queries for each."""
    services = services_of(request)
    root = _node(await find_call(services, request.match_info["id"]))
    nodes, level, depth = {root.id: root}, [root.id], 0
    while level:
        found, level = await _children(services, level), []
        for call in found:
            if depth == DEPTH_MAX or len(nodes) == NODES_MAX:
                return reply(replace(root, is_truncated=True))
            if call.id not in nodes:
                nodes[call.id] = _node(call)
                nodes[call.parent.partition(":")[0]].children.append(nodes[call.id])
                level.append(call.id)
        depth += 1
    return reply(root)


ROUTES = (
    Route(
        "GET",
        V1 + "/calls/{id}/graph",
        show_graph,
        "A call and those that its code made",
        reply=CallNode,
        containers=own_call,
    ),
)
