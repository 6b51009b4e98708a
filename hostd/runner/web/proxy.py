"""A web server that the user's function starts: bytes go to its port and back, untouched."""

import asyncio
import os
import socket
import time
from contextlib import nullcontext

from hostd.runner.web import SOCKET, health, relay


class OwnServer:
    """Passes requests on to a port of this container."""

    def __init__(self, function, port, startup_timeout_s):
        function()
        self._port = port
        self._engine = None
        self._health = health.Health(port, getattr(function, "_hostd_health_path", None))
        # Of a clustered server only rank 0 gets requests.
        if "HOSTD_GANG_ID" not in os.environ or os.environ["NODE_RANK"] == "0":
            self._health.wait_ready(startup_timeout_s)
            if "HOSTD_MODEL_NAME" in os.environ:
                from hostd.runner.web.engine_watch import EngineWatch

                self._engine = EngineWatch(port, os.environ["HOSTD_MODEL_NAME"])
                self._engine.watch()
                self._health.watch(self._engine.is_working)
            else:
                self._health.watch()

    async def _connect(self):
        """Wait at a closed port until it opens again or the watch ends this container.

        The request has not been taken up by then, so the daemon gives it to the next container.
        """
        deadline = time.monotonic() + 3 * health.CLOSED_S
        while True:
            try:
                return await relay.connect(socket.AF_INET, ("127.0.0.1", self._port))
            except ConnectionRefusedError:
                if time.monotonic() > deadline:
                    raise
            await asyncio.sleep(5 * health.POLL_S)

    async def __call__(self, key, _request=b"", send_part=None, is_probe=False):
        """Serve the request that the daemon knows by this key, or probe a model's engine."""
        if is_probe:
            send_part(await self._engine.measure())
            return
        with await self._connect() as server:
            following = self._engine.following(server) if self._engine else nullcontext()
            with following, await relay.connect(socket.AF_UNIX, SOCKET) as daemon:
                daemon.send(key.encode())
                await relay.join(daemon, server, self._health)
