"""A web server that the user's function starts: bytes go to its port and back, untouched."""

import asyncio
import os
import time
from contextlib import nullcontext

from hostd.runner.web import SOCKET, health, http1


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
            self._health.watch()
            if "HOSTD_MODEL_NAME" in os.environ:
                from hostd.runner.web.engine_watch import EngineWatch

                self._engine = EngineWatch(port, os.environ["HOSTD_MODEL_NAME"])
                self._engine.watch()

    async def _connect(self):
        """Wait at a closed port until it opens again or the watch ends this container.

        The request has not been taken up by then, so the daemon gives it to the next container.
        """
        deadline = time.monotonic() + 3 * health.CLOSED_S
        while True:
            try:
                return await asyncio.open_connection(
                    "127.0.0.1", self._port, limit=http1.CHUNK_BYTES
                )
            except ConnectionRefusedError:
                if time.monotonic() > deadline:
                    raise
            await asyncio.sleep(5 * health.POLL_S)

    async def __call__(self, key, _request=b"", send_part=None, is_probe=False):
        """Serve the request that the daemon knows by this key, or probe a model's engine."""
        if is_probe:
            send_part(await self._engine.measure())
            return
        server = await self._connect()
        connection = server[1].get_extra_info("socket")
        try:
            with self._engine.following(connection) if self._engine else nullcontext():
                await self._carry(key, server)
        finally:
            server[1].close()

    async def _carry(self, key, server):
        """Pass bytes between the daemon and the server until one of them is done."""
        daemon = await asyncio.open_unix_connection(SOCKET, limit=http1.CHUNK_BYTES)
        daemon[1].write(key.encode())
        loop = asyncio.get_running_loop()
        ways = [
            loop.create_task(_pass(daemon[0], server[1])),
            loop.create_task(_pass(server[0], daemon[1], self._health)),
        ]
        try:
            # The daemon closes when the response is whole, the server when it is done.
            await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for way in ways:
                way.cancel()
            await asyncio.wait(ways)
            daemon[1].close()


async def _pass(reader, writer, of_server=None):
    try:
        while True:
            data = await reader.read(http1.CHUNK_BYTES)
            if not data:
                return
            if of_server is not None:
                of_server.answered_s = time.monotonic()
            writer.write(data)
            await writer.drain()
    except ConnectionError:
        return
